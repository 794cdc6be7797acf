//! Put and DeleteRange: the only code that adds revisions (server/storage/mvcc/kvstore_txn.go).
//!
//! A `Writer` is one transaction. All its changes share one main revision, the store's revision
//! plus one, and have increasing sub revisions. It reads its own writes. A transaction without
//! changes does not advance the revision.
//!
//! Invariants, asserted in the tests' build only, because a trap would stop a cluster's writes:
//! - A key's versions have increasing revisions, and none is before the key's creation.
//! - A key is attached only to a lease that exists.

use std::ops::ControlFlow;

use crate::mvcc::attachments;
use crate::mvcc::counters::{self, Changes};
use crate::mvcc::deferred::{Read, Reads};
use crate::mvcc::holders;
use crate::mvcc::index::{self, Entry};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::range;
use crate::mvcc::revision::{Revision, TOMBSTONE_KEY_LENGTH};
use crate::mvcc::state::State;
use crate::mvcc::usage;
use crate::rejection::Rejection;
use crate::tables::{CURRENT, KEY, LEASE, ROWS_WITH_PREFIX, Tables, corrupt};
use crate::types::Row;
use crate::wire;
use crate::wire::request::{DeleteRange, Put, Range, Span};

/// Keys per scan when deleting a range.
const DELETE_BATCH_ROWS: u32 = 1000;
/// From this many changes on, one event stands for all of them, so that the machine's memory does
/// not limit their number.
const LISTED_CHANGES: i64 = 1000;

/// `prev_kv` of a PutResponse.
const PUT_PREV_FIELD: u32 = 2;
const DELETED_FIELD: u32 = 2;

/// One transaction's writes.
pub struct Writer<'t, T> {
    tables: &'t mut T,
    begin: State,
    changes: i64,
    events: Vec<Row>,
    /// Whether `events` lists each change.
    lists_changes: bool,
    reads: Reads,
    /// Pending changes to the directory counts.
    counts: Option<Changes>,
    usage: usage::Changes,
    /// Whether any lease has a module's key. It is read when the first key leaves its lease.
    has_module_keys: Option<bool>,
}

impl<'t, T: Tables> Writer<'t, T> {
    pub fn new(tables: &'t mut T, begin: State) -> Self {
        let (events, reads) = (Vec::new(), Reads::default());
        let usage = usage::Changes::default();
        Writer {
            tables,
            begin,
            changes: 0,
            events,
            lists_changes: true,
            reads,
            counts: None,
            usage,
            has_module_keys: None,
        }
    }

    pub fn tables(&self) -> &T {
        self.tables
    }

    pub fn tables_mut(&mut self) -> &mut T {
        self.usage.write(self.tables);
        self.tables
    }

    /// Writes the pending directory counts. Must be called before the transaction counts keys.
    fn flush_counts(&mut self) {
        if let Some(counts) = self.counts.take() {
            counts.write(self.tables);
        }
    }

    /// Adds an event for a lease that was written or deleted.
    pub fn note_lease(&mut self, row_key: &[u8]) {
        self.events.push(Row { table: LEASE, key: row_key.to_vec() });
    }

    pub fn has_changes(&self) -> bool {
        self.changes > 0
    }

    /// The state that reads within the transaction see.
    pub fn view(&self) -> State {
        let revision = self.begin.revision + i64::from(self.changes > 0);
        State { revision, ..self.begin }
    }

    /// Executes a validated range and appends the response body.
    pub fn range(&mut self, range: &Range<'_>, out: &mut Vec<u8>) {
        self.flush_counts();
        self.read(*range, false, out);
    }

    /// Turns what the operations have appended into the body of the command's response.
    pub fn response(&self, body: Vec<u8>) -> Vec<u8> {
        self.reads.mark(body)
    }

    /// Ends the transaction. Returns the new state and the events for watchers.
    pub fn finish(mut self) -> (State, Vec<Row>) {
        self.flush_counts();
        self.usage.write(self.tables);
        let state = self.view();
        if self.changes > 0 {
            debug_assert!(state.compacted < state.revision, "a new revision is already compacted");
            state.write(self.tables);
        }
        (state, self.events)
    }

    /// Executes a validated put and appends the response body.
    ///
    /// If the put keeps the value or lease of a key that this transaction has deleted, they are
    /// empty. (etcd crashes in this case.)
    pub fn put(&mut self, put: &Put<'_>, out: &mut Vec<u8>) {
        let old = index::newest(self.tables, put.key);
        let needs_row = put.prev_kv || put.ignore_value || put.ignore_lease;
        let row =
            old.filter(|_| needs_row).map(|old| range::row(self.tables, &old, <[u8]>::to_vec));
        let mut kv =
            KeyValue { key: put.key, value: put.value, lease: put.lease, ..KeyValue::default() };
        if needs_row {
            let previous = row.as_deref().map(KeyValue::expect).unwrap_or_default();
            if put.ignore_value {
                kv.value = previous.value;
            }
            if put.ignore_lease {
                kv.lease = previous.lease;
            }
        }
        self.write(kv, old);
        if let Some(row) = row.as_ref().filter(|_| put.prev_kv) {
            wire::put_message(out, PUT_PREV_FIELD, row);
        }
    }

    /// Deletes a span and appends the response body.
    pub fn delete_range(&mut self, request: &DeleteRange<'_>, out: &mut Vec<u8>) {
        let mut rows = Vec::new();
        if request.prev_kv {
            let DeleteRange { key, range_end, .. } = *request;
            self.read(Range { key, range_end, ..Range::default() }, true, &mut rows);
        }
        let deleted = self.delete_span(request.span());
        wire::put_int64(out, DELETED_FIELD, deleted);
        out.extend_from_slice(&rows);
    }

    /// Deletes a key that is known to be live.
    pub fn delete_key(&mut self, key: &[u8]) {
        match index::newest(self.tables, key) {
            Some(old) => self.delete(key, &old),
            None => corrupt("lease attachment refers to a deleted key"),
        }
    }

    fn read(&mut self, range: Range<'_>, is_previous: bool, out: &mut Vec<u8>) {
        let view = self.view();
        let at = match (range.revision, self.changes) {
            (1.., _) => Revision::end_of(range.revision),
            (_, 0) => view.end(),
            (_, sub) => Revision { main: view.revision, sub },
        };
        self.reads.append(&*self.tables, &view, Read { range, at, is_previous }, out);
    }

    fn write(&mut self, kv: KeyValue<'_>, old: Option<Entry>) {
        let revision = self.next_revision();
        let (create_revision, version) = match old {
            Some(old) => {
                index::put_superseded(self.tables, kv.key, &old);
                (old.create_revision(), old.version() + 1)
            }
            None => {
                self.count(kv.key, 1);
                (revision.main, 1)
            }
        };
        let mod_revision = revision.main;
        debug_assert!(create_revision <= mod_revision, "a version is older than its key");
        debug_assert!(
            kv.lease == 0
                || old.is_some_and(|old| old.lease() == kv.lease)
                || attachments::lease_exists(self.tables, kv.lease),
            "a key is attached to a missing lease"
        );
        let kv = KeyValue { create_revision, mod_revision, version, ..kv };
        let entry = Entry::new(revision, create_revision, version).with_lease(kv.lease);
        self.charge(&kv, entry.row_key(), old.as_ref());
        self.tables.put(CURRENT, kv.key, entry.row());
        kv.put(self.tables, entry.row_key());
        self.reattach(kv.key, old.map_or(0, |old| old.lease()), kv.lease);
        self.note_change(entry.row_key());
    }

    fn delete_span(&mut self, span: Span<'_>) -> i64 {
        let Some(end) = span.end else {
            let Some(old) = index::newest(self.tables, span.key) else { return 0 };
            self.delete(span.key, &old);
            return 1;
        };
        let mut deleted = 0;
        let mut next = Some(span.key.to_vec());
        while let Some(start) = next {
            let mut batch = Vec::new();
            next = self.tables.scan(CURRENT, &start, end, DELETE_BATCH_ROWS, &mut |key, row| {
                batch.push((key.to_vec(), Entry::parse(row)));
                ControlFlow::Continue(())
            });
            for (key, old) in batch {
                self.delete(&key, &old);
                deleted += 1;
            }
        }
        deleted
    }

    fn delete(&mut self, key: &[u8], old: &Entry) {
        let revision = self.next_revision();
        let row_key = revision.tombstone_key();
        index::put_superseded(self.tables, key, old);
        index::put_tombstone(self.tables, key, revision);
        self.tables.delete(CURRENT, key);
        self.count(key, -1);
        let tombstone = KeyValue { key, ..KeyValue::default() };
        self.charge(&tombstone, &row_key, Some(old));
        tombstone.put(self.tables, &row_key);
        self.reattach(key, old.lease(), 0);
        self.note_change(&row_key);
    }

    fn reattach(&mut self, key: &[u8], before: i64, after: i64) {
        attachments::reattach(self.tables, key, before, after);
        if before == 0 || before == after {
            return;
        }
        if *self.has_module_keys.get_or_insert_with(|| holders::any_module_keys(self.tables)) {
            holders::remove_module_key(self.tables, before, key);
        }
    }

    /// Adds the event for a row of `key`. A transaction notes its lease only after all its keys.
    fn note_change(&mut self, row_key: &[u8]) {
        if self.changes == LISTED_CHANGES && self.tables.has_compact_outcomes() {
            let key = [&KEY.to_le_bytes()[..], &self.view().revision.to_be_bytes()].concat();
            (self.events, self.lists_changes) = (vec![Row { table: ROWS_WITH_PREFIX, key }], false);
        }
        if self.lists_changes {
            self.events.push(Row { table: KEY, key: row_key.to_vec() });
        }
    }

    /// Records that a key was created (1) or deleted (-1).
    fn count(&mut self, key: &[u8], change: i64) {
        if counters::ENABLED {
            self.counts.get_or_insert_default().note(self.tables, key, change);
        }
    }

    /// Counts a new row for the tenant of its key.
    fn charge(&mut self, kv: &KeyValue<'_>, row_key: &[u8], old: Option<&Entry>) {
        if self.begin.has_tenants {
            let change = usage::Change {
                key: kv.key,
                revision: self.begin.revision + 1,
                replaced: old.map(Entry::row_key),
                bytes: row_key.len() + kv.encoded_len(),
                is_tombstone: row_key.len() == TOMBSTONE_KEY_LENGTH,
            };
            self.usage.note(self.tables, &change, self.begin.compacted);
        }
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision { main: self.begin.revision + 1, sub: self.changes };
        self.changes += 1;
        revision
    }
}

/// Validates a put against the current state, in etcd's order.
pub fn check_put<T: Tables>(tables: &T, put: &Put<'_>) -> Result<(), Rejection> {
    if put.lease != 0 && !attachments::lease_exists(tables, put.lease) {
        return Err(Rejection::lease_not_found());
    }
    if (put.ignore_value || put.ignore_lease) && index::newest(tables, put.key).is_none() {
        return Err(Rejection::key_not_found());
    }
    Ok(())
}
