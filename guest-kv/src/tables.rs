//! The state machine's tables, and the traits for storage and responses that mirror the WIT
//! interface (`wit/`).
//!
//! Neither trait returns errors: if the host cannot serve an import, it traps the whole call. A
//! native implementation should likewise panic, or record the error and return values that end the
//! call quickly.

use std::ops::ControlFlow;

/// A table ID.
pub type Table = u32;

/// etcd's `key` bucket: revision key -> marshalled mvccpb.KeyValue. See `mvcc::revision` and
/// `mvcc::key_value`.
pub const KEY: Table = 1;
/// The compaction rows of etcd's `meta` bucket, the auth store and the tenants. See `mvcc::state`, `auth`
/// and `tenant`.
pub const META: Table = 2;
/// Live key -> its newest revision. See `mvcc::index`.
pub const CURRENT: Table = 3;
/// Superseded revisions and tombstones, by key. See `mvcc::index`.
pub const HISTORY: Table = 4;
/// One row with the revisions and flags that nearly every call needs. See `mvcc::state`.
pub const STATE: Table = 5;
/// etcd's `lease` bucket: ID (8 bytes big-endian) -> marshalled leasepb.Lease. See `lease`.
pub const LEASE: Table = 6;
/// Lease ID -> the log index that granted the lease. See `lease`.
pub const LEASE_GRANT: Table = 7;
/// The keys attached to each lease. See `mvcc::attachments`.
pub const ATTACHED: Table = 8;
/// etcd's `alarm` bucket. See `maintenance::alarm`.
pub const ALARM: Table = 12;
/// The number of keys in each directory (schema 2 only). See `mvcc::counters`.
pub const DIRECTORY: Table = 13;

/// Not a table. An event with this number stands for all rows under a prefix that the entry wrote.
/// Its key is their table (4 bytes little-endian) and the prefix.
pub const ROWS_WITH_PREFIX: Table = u32::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableKind {
    Durable,
    Derived,
}

/// The declaration of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableDescription {
    pub table: Table,
    pub name: &'static str,
    pub kind: TableKind,
}

/// The tables that `describe` declares.
pub const DESCRIPTIONS: &[TableDescription] = &[
    TableDescription { table: KEY, name: "key", kind: TableKind::Durable },
    TableDescription { table: META, name: "meta", kind: TableKind::Durable },
    TableDescription { table: CURRENT, name: "current", kind: TableKind::Derived },
    TableDescription { table: HISTORY, name: "history", kind: TableKind::Derived },
    TableDescription { table: STATE, name: "state", kind: TableKind::Derived },
    TableDescription { table: LEASE, name: "lease", kind: TableKind::Durable },
    TableDescription { table: LEASE_GRANT, name: "lease_grant", kind: TableKind::Durable },
    TableDescription { table: ATTACHED, name: "attached", kind: TableKind::Derived },
    TableDescription { table: ALARM, name: "alarm", kind: TableKind::Durable },
    #[cfg(any(test, feature = "counters"))]
    TableDescription { table: DIRECTORY, name: "directory", kind: TableKind::Durable },
];

/// A callback that receives a row's key and value, and decides whether to continue.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// The number of rows that a range had at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastCount {
    pub revision: u64,
    pub rows: u64,
}

/// The CRC-32C of the keys and values of a range's first rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checksum {
    pub crc: u32,
    /// The size of those keys and values.
    pub bytes: u64,
    /// The key of the first row in the range that the CRC does not cover.
    pub next: Option<Vec<u8>>,
}

/// A consistent view of all tables, in which a call reads its own writes.
pub trait Tables {
    /// Calls `read` with the value of `key`. Returns `None` if there is no such row.
    fn get<R>(&self, table: Table, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Option<R>;

    /// Visits the rows from `start` to `end` (exclusive) in ascending order; an empty bound is
    /// unbounded. Stops after `limit` rows (at least 1), when `visit` breaks, or when the page is
    /// full.
    ///
    /// Returns the start of the next page, or `None` if the range has no more rows. After a break
    /// the result is unspecified.
    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        limit: u32,
        visit: &mut Visit<'_>,
    ) -> Option<Vec<u8>>;

    /// Calls `read` with the last row of the range. Returns `None` if the range is empty.
    fn last<R>(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        read: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Option<R>;

    /// Counts the rows from `start` to `end`, with bounds as in `scan`.
    fn count(&self, table: Table, start: &[u8], end: &[u8]) -> u64;

    /// Counts the rows that a range of a derived table had at `revision`, or else at the first
    /// later revision for which the host knows the count.
    ///
    /// Members remember different revisions, and any call may return `None`. Use the result to save
    /// work, but never let a response depend on it.
    fn count_at(
        &self,
        _table: Table,
        _start: &[u8],
        _end: &[u8],
        _revision: u64,
    ) -> Option<PastCount> {
        None
    }

    /// Asks the host to hash the rows from `start` to `end`, stopping after `rows` rows or `bytes`
    /// bytes. The host can do that without reading the values. Only a native implementation may
    /// return `None`; a host never does.
    fn checksum(
        &self,
        _table: Table,
        _start: &[u8],
        _end: &[u8],
        _rows: u32,
        _bytes: u32,
    ) -> Option<Checksum> {
        None
    }

    /// Whether the outcome of the current entry may be *compact*: it may have [`ROWS_WITH_PREFIX`]
    /// events, and queries in place of large reads. The result is the same on every member.
    fn has_compact_outcomes(&self) -> bool {
        false
    }

    fn put(&mut self, table: Table, key: &[u8], value: &[u8]);

    /// Puts the value that `write` appends, of about `bytes` bytes. Lets a buffering implementation
    /// avoid a copy.
    fn put_written(
        &mut self,
        table: Table,
        key: &[u8],
        bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut value = Vec::with_capacity(bytes);
        write(&mut value);
        self.put(table, key, &value);
    }

    fn delete(&mut self, table: Table, key: &[u8]);
}

/// Visits all rows from `start` to `end`, page by page, until `visit` breaks.
pub fn scan_all<T: Tables>(
    tables: &T,
    table: Table,
    start: &[u8],
    end: &[u8],
    page_rows: u32,
    visit: &mut Visit<'_>,
) -> ControlFlow<()> {
    let mut flow = ControlFlow::Continue(());
    let mut from = start.to_vec();
    loop {
        let next = tables.scan(table, &from, end, page_rows, &mut |key, value| {
            flow = visit(key, value);
            flow
        });
        match next {
            Some(next) if flow.is_continue() => from = next,
            _ => return flow,
        }
    }
}

/// The exclusive end of the keys with a prefix. Empty if there is no such key.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// An append-only response body.
pub trait Answer {
    fn append(&mut self, bytes: &[u8]);

    /// Appends the row of each packed key as a length-delimited protobuf field.
    fn append_rows(&mut self, table: Table, keys: &[u8], key_length: u32, field: u32);

    /// The number of bytes appended so far.
    fn length(&self) -> u64;
}

/// Aborts the call because the tables are corrupt and no response could be trusted.
pub(crate) fn corrupt(what: &str) -> ! {
    panic!("the machine's state is corrupt: {what}")
}
