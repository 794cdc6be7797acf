//! Inputs and outputs of a module, as host types.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_storage::{TableId, View};

use crate::runtime::CallError;

/// A module's validated self-description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleDescription {
    pub name: String,
    pub version: String,
    pub serves: Hooks,
}

/// The exports that the module wants called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hooks {
    pub call: bool,
    pub admit: bool,
    pub react: bool,
}

/// The log index, replicated time and revision at which a call runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    pub index: u64,
    pub time_ms: u64,
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    pub lease: i64,
}

/// A write that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    /// `range_end` follows the WIT interface: `None` for a single key, empty for all keys from
    /// `key` on.
    Delete {
        key: Bytes,
        range_end: Option<Bytes>,
    },
}

/// An entry's change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedKey {
    pub key: Bytes,
    pub current: Option<KeyValue>,
    pub previous: Option<KeyValue>,
}

/// Reads the state machine's keys as of before the entry. The caller implements it, because the
/// runtime does not know the request format.
pub trait Keys: Send {
    /// Returns up to `limit` keys in `start..end` in order, or only `start` if `end` is `None`.
    /// Uses at most `fuel`, and returns the amount used.
    ///
    /// # Errors
    ///
    /// A fault of the state machine, which counts as the module's, or a local failure.
    fn range(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u32,
        fuel: u64,
    ) -> Result<(Vec<KeyValue>, u64), CallError>;
}

/// What a module may access in one entry.
pub struct Access {
    pub prefixes: Arc<[Bytes]>,
    pub keys: Box<dyn Keys>,
    /// The state before the entry. The module's own rows are in `table`, under `row_prefix`.
    pub view: Arc<View>,
    pub table: TableId,
    pub row_prefix: Vec<u8>,
}

/// A module's buffered writes in one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Keys with their values and leases. `None` is a deletion.
    pub keys: BTreeMap<Bytes, Option<(Bytes, i64)>>,
    /// The module's own rows.
    pub rows: BTreeMap<Bytes, Option<Bytes>>,
}
