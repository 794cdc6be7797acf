//! The `Module` trait and the types that its hooks take.

use serde::{Serialize, de::DeserializeOwned};

use crate::error::Rejection;
use crate::kv::KeyValue;

/// The hooks that a module implements. The host never calls the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Served {
    pub call: bool,
    pub admit: bool,
    pub react: bool,
}

impl Served {
    pub const CALL: Served = Served { call: true, admit: false, react: false };
    pub const ADMIT: Served = Served { call: false, admit: true, react: false };
    pub const REACT: Served = Served { call: false, admit: false, react: true };

    pub const fn and(self, other: Served) -> Served {
        Served {
            call: self.call || other.call,
            admit: self.admit || other.admit,
            react: self.react || other.react,
        }
    }
}

/// A call's position in the cluster's history. It is the same on every member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Moment {
    /// The log index, higher than that of every earlier call.
    pub index: u64,
    /// Replicated time, which never decreases. The epoch is arbitrary, so use only differences.
    pub time_ms: u64,
    /// The revision of the state that reads see.
    pub revision: u64,
}

/// A write that a client requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Operation {
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
        lease: i64,
    },
    /// `range_end` is exclusive. `None` deletes only `key`; an empty one deletes every key from
    /// `key` on.
    Delete {
        key: Vec<u8>,
        range_end: Option<Vec<u8>>,
    },
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    pub key: Vec<u8>,
    /// The new state, or `None` if the key was deleted.
    pub current: Option<KeyValue>,
    /// The previous state, or `None` if the key did not exist.
    pub previous: Option<KeyValue>,
}

/// A module. The type is never instantiated, because no state may be kept between calls.
pub trait Module {
    /// The name under which the module is activated and called.
    const NAME: &'static str;
    const VERSION: &'static str;
    const SERVES: Served;

    /// Runs a procedure for a client. A rejection discards all of the call's writes.
    fn call(procedure: &str, argument: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        let _ = (argument, moment);
        Err(Rejection::no_procedure(procedure))
    }

    /// Inspects a request's operations under the module's prefixes before any is applied. For a
    /// transaction it receives both branches. It cannot write.
    fn admit(operations: &[Operation], moment: Moment) -> Result<(), Rejection> {
        let _ = (operations, moment);
        Ok(())
    }

    /// Receives an entry's changes under the module's prefixes. Its writes join the same revision,
    /// and must not touch a key that the entry wrote. It is not called for a lease that ends with
    /// too many keys.
    fn react(events: &[Event], moment: Moment) {
        let _ = (events, moment);
    }
}

/// Parses the argument as JSON, runs `procedure`, and serialises the result as JSON. An empty
/// argument is read as `null`.
///
/// # Errors
///
/// The procedure's rejection, or `InvalidArgument` if the argument does not parse.
pub fn json<A: DeserializeOwned, R: Serialize>(
    argument: &[u8],
    procedure: impl FnOnce(A) -> Result<R, Rejection>,
) -> Result<Vec<u8>, Rejection> {
    let argument = if argument.is_empty() { b"null" } else { argument };
    let result = procedure(serde_json::from_slice(argument)?)?;
    Ok(serde_json::to_vec(&result)?)
}

/// Exports a type that implements [`Module`] as the component.
#[macro_export]
macro_rules! export {
    ($module:ty) => {
        #[cfg(target_arch = "wasm32")]
        $crate::__export_component!($module);

        // On native targets the crate is a library that only its tests use.
        #[cfg(not(target_arch = "wasm32"))]
        const _: () = {
            let _ = <$module as $crate::Module>::call;
            let _ = <$module as $crate::Module>::admit;
            let _ = <$module as $crate::Module>::react;
        };
    };
}
