//! The `Module` trait and the types that its hooks take.

use serde::{Serialize, de::DeserializeOwned};

use crate::config::ConfigError;
use crate::error::{Code, Rejection};
use crate::kv::KeyValue;

/// Which of `call`, `admit` and `react` a module implements. The host never calls the others.
/// `init`, `query` and `on_timer` need not be declared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Served {
    pub call: bool,
    pub admit: bool,
    pub react: bool,
}

impl Served {
    /// For a module that only answers queries.
    pub const NONE: Served = Served { call: false, admit: false, react: false };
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
    /// The log index, higher than that of every earlier entry. In `query`, that of the last applied
    /// entry.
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

/// One part of a query's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    pub body: Vec<u8>,
    /// The cursor for the next page, of at most 64 KiB. Empty after the last page.
    pub next: Vec<u8>,
}

impl Page {
    /// A last page with this body.
    pub fn new(body: impl Into<Vec<u8>>) -> Self {
        Page { body: body.into(), next: Vec::new() }
    }

    /// A last page whose body is `value` as JSON.
    ///
    /// # Errors
    ///
    /// The value cannot be serialised.
    pub fn json(value: &impl Serialize) -> Result<Self, Rejection> {
        Ok(Page::new(serde_json::to_vec(value)?))
    }

    /// Sets the cursor that the query receives for the next page.
    #[must_use]
    pub fn with_next(self, cursor: impl Into<Vec<u8>>) -> Self {
        Page { next: cursor.into(), ..self }
    }
}

/// A procedure, as `instarctl module describe` and the console list it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Procedure {
    pub name: &'static str,
    /// `call` or `query`.
    pub kind: &'static str,
    pub summary: &'static str,
}

impl Procedure {
    pub const fn call(name: &'static str, summary: &'static str) -> Self {
        Procedure { name, kind: "call", summary }
    }

    pub const fn query(name: &'static str, summary: &'static str) -> Self {
        Procedure { name, kind: "query", summary }
    }
}

/// One step of [`Module::ON_ACTIVATE`]. It receives the previous step's cursor, which is empty for
/// the first step. It returns the next cursor, of at most 4 KiB, or `None` when it is done.
pub type ActivationStep = fn(cursor: &[u8], moment: Moment) -> Result<Option<Vec<u8>>, Rejection>;

/// A module's hooks. The type is never instantiated, because no state may be kept between calls.
pub trait Module {
    /// The name under which the module is activated and called.
    const NAME: &'static str;
    const VERSION: &'static str;
    const SERVES: Served;
    /// What `instarctl module describe` and the console list.
    const PROCEDURES: &'static [Procedure] = &[];
    /// Runs once after a new version is activated, for example to migrate rows. Each step is a log
    /// entry like a timer's, and calls are served between them. A rejection ends the steps.
    const ON_ACTIVATE: Option<ActivationStep> = None;

    /// Validates the operator's configuration, which is empty if there is none, and stores what
    /// later calls share in a [`Config`](crate::Config). It costs those calls nothing. After an
    /// error, the configuration does not take effect.
    ///
    /// It has no keys, rows, caller or time: reading them is a module failure. It may log.
    fn init(config: &[u8]) -> Result<(), ConfigError> {
        if config.is_empty() { Ok(()) } else { Err("this module takes no configuration".into()) }
    }

    /// Runs a procedure for a client. A rejection discards all of the call's writes. Otherwise its
    /// keys pass through other modules' `admit`, and every module's `react`, including this one's.
    fn call(procedure: &str, argument: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        let _ = (argument, moment);
        Err(Rejection::no_procedure(procedure))
    }

    /// Computes one page of a read-only procedure's result, on one member and without a log entry.
    /// `cursor` is empty for the first page, and otherwise the previous [`Page::next`]. It comes
    /// from the client, so treat it as input.
    fn query(
        procedure: &str,
        argument: &[u8],
        cursor: &[u8],
        moment: Moment,
    ) -> Result<Page, Rejection> {
        let _ = (argument, cursor, moment);
        Err(Rejection::new(Code::Unimplemented, format!("there is no query {procedure:?}")))
    }

    /// Inspects a request's operations under the module's prefixes before any is applied. For a
    /// transaction it receives both branches, and for the revocation of a lease one range delete
    /// per key. It cannot write. To report a request without rejecting it, call
    /// [`warn`](crate::warn).
    fn admit(operations: &[Operation], moment: Moment) -> Result<(), Rejection> {
        let _ = (operations, moment);
        Ok(())
    }

    /// Receives an entry's changes under the module's prefixes. Its writes join the same revision,
    /// and must not change a key that the entry wrote. Many changes come in several calls, each of
    /// which reads the state as if the earlier ones had been requests of their own.
    fn react(events: &[Event], moment: Moment) {
        let _ = (events, moment);
    }

    /// Handles a [`timer`](crate::timer) that is due. Its writes are applied like those of `call`.
    /// A rejection discards them, and the timer has fired nonetheless.
    fn on_timer(name: &[u8], payload: &[u8], moment: Moment) -> Result<(), Rejection> {
        let _ = (name, payload, moment);
        Err(Rejection::new(Code::Unimplemented, "the module set a timer, but has no `on_timer`"))
    }
}

/// Splits a name such as `push/mail` into the procedure and its path. Under a mount, operators
/// grant permissions by path, so a procedure must act only on the resource that the path names.
pub fn split_path(procedure: &str) -> (&str, Option<&str>) {
    procedure.split_once('/').map_or((procedure, None), |(name, path)| (name, Some(path)))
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
    let result = procedure(parse_json(argument)?)?;
    Ok(serde_json::to_vec(&result)?)
}

/// Parses an argument or a configuration as JSON. Empty input is read as `null`, so an `Option`
/// makes it optional.
///
/// # Errors
///
/// `InvalidArgument` if the input does not parse.
pub fn parse_json<T: DeserializeOwned>(input: &[u8]) -> Result<T, Rejection> {
    Ok(serde_json::from_slice(if input.is_empty() { b"null" } else { input })?)
}

/// Exports a type that implements [`Module`] as the component.
///
/// These declarations may follow the type, as in `export!(MyModule, queries_ignore_time)`:
///
/// - `queries_ignore_time`: no query's result depends on the time. A live query then runs again only after a
///   change, instead of every second.
/// - `notices_enabling`: the timer `instar.enabled` fires when the module is enabled after a `module disable`.
#[macro_export]
macro_rules! export {
    (@declare queries_ignore_time) => { $crate::export!(@section "instar-queries-ignore-time"); };
    (@declare notices_enabling) => { $crate::export!(@section "instar-notices-enabling"); };
    (@section $name:literal) => {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            // The attribute is harmless here: a custom section is never loaded into memory.
            #[unsafe(link_section = $name)]
            #[used]
            static DECLARED: [u8; 1] = [1];
        };
    };
    ($module:ty, $($declaration:ident),+) => {
        $crate::export!($module);
        $($crate::export!(@declare $declaration);)+
    };
    ($module:ty) => {
        #[cfg(target_arch = "wasm32")]
        $crate::__export_component!($module);

        // On native targets the crate is a library that only its tests use.
        #[cfg(not(target_arch = "wasm32"))]
        const _: () = {
            let _ = <$module as $crate::Module>::init;
            let _ = <$module as $crate::Module>::call;
            let _ = <$module as $crate::Module>::ON_ACTIVATE;
            let _ = <$module as $crate::Module>::query;
            let _ = <$module as $crate::Module>::on_timer;
            let _ = <$module as $crate::Module>::admit;
            let _ = <$module as $crate::Module>::react;
        };
    };
}
