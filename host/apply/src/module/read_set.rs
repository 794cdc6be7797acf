//! The keys and private rows that a live query has read, or that a waiting call depends on.
//!
//! Invariant: a read set may cover more than was read, but never less. A read that finds nothing is
//! recorded too, because a later put changes its result.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{Access, Actor, Budget, KeyValue, QueryError, Read, StateReader};
use instar_storage::{StorageError, TableId, TableKind, Tables, Visit};
use parking_lot::Mutex;
use proto::after_prefix;

use crate::events::intervals::End;
use crate::limits::{LIVE_QUERY_RANGES, MODULE_WAIT_PREFIX_BYTES};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReadSet {
    pub(super) keys: Ranges,
    /// Rows of the host table.
    pub(super) rows: Ranges,
}

impl ReadSet {
    /// An estimate of the memory that a subscription to this set takes.
    pub fn bytes(&self) -> usize {
        /// A node of the interval tree, with its set of members.
        const NODE_BYTES: usize = 320;
        let ranges = self.keys.0.iter().chain(&self.rows.0);
        ranges.map(|(start, _)| NODE_BYTES + 2 * start.len()).sum()
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(pub(super) Vec<(Bytes, End)>);

impl Ranges {
    pub(super) fn of_prefixes(prefixes: impl Iterator<Item = Vec<u8>>) -> Ranges {
        let range = |prefix: Vec<u8>| {
            let end = End::of(&after_prefix(&prefix));
            (prefix.into(), end)
        };
        Ranges(prefixes.map(range).collect())
    }

    /// Adds the keys from `first` to `last`, both included.
    fn add_through(&mut self, first: &[u8], last: &[u8]) {
        self.add(first, &[last, &[0]].concat());
    }

    /// An empty `end` is unbounded.
    fn add(&mut self, start: &[u8], end: &[u8]) {
        let start = Bytes::copy_from_slice(start.get(..MODULE_WAIT_PREFIX_BYTES).unwrap_or(start));
        let end = match end.get(..MODULE_WAIT_PREFIX_BYTES) {
            Some(prefix) => End::of(&after_prefix(prefix)),
            None => End::of(end),
        };
        self.0.push((start, end));
        // A query may make any number of reads, so the list is also limited while it grows.
        if self.0.len() > 2 * LIVE_QUERY_RANGES {
            self.limit();
        }
    }

    /// Sorts the ranges, merges those that overlap, and widens them until the limit holds.
    fn limit(&mut self) {
        self.0.sort();
        self.0.dedup_by(|(start, end), (_, earlier_end)| {
            let overlaps = earlier_end.is_after(start);
            if overlaps && end > earlier_end {
                *earlier_end = end.clone();
            }
            overlaps
        });
        let merged = self.0.len().div_ceil(LIVE_QUERY_RANGES);
        if merged > 1 {
            let span = |run: &[(Bytes, End)]| (run[0].0.clone(), run[run.len() - 1].1.clone());
            self.0 = self.0.chunks(merged).map(span).collect();
        }
    }
}

/// Collects the reads of one run of a module.
#[derive(Default, Clone)]
pub(super) struct Recorder(Arc<Mutex<ReadSet>>);

impl Recorder {
    /// Returns the same access, with every read recorded.
    pub(super) fn wrap(&self, access: Access) -> Access {
        let reader = Box::new(Recorded { source: access.reader, recorder: self.clone() });
        let tables = Arc::new(Recorded { source: access.tables, recorder: self.clone() });
        Access { reader, tables, ..access }
    }

    pub(super) fn finish(self) -> ReadSet {
        let mut reads = std::mem::take(&mut *self.0.lock());
        reads.keys.limit();
        reads.rows.limit();
        reads
    }
}

struct Recorded<T> {
    source: T,
    recorder: Recorder,
}

impl StateReader for Recorded<Box<dyn StateReader>> {
    fn range(&mut self, read: Read<'_>, fuel: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        let (found, used) = self.source.range(read, fuel)?;
        let keys = &mut self.recorder.0.lock().keys;
        match (read.end, found.last()) {
            (None, _) => keys.add_through(read.start, read.start),
            // Keys after a full page cannot change that page.
            (Some(_), Some(last)) if found.len() >= read.limit as usize => {
                keys.add_through(read.start, &last.key);
            }
            (Some(end), _) => keys.add(read.start, end),
        }
        Ok((found, used))
    }

    /// Only revoking a lease lists its keys, and a query cannot revoke one.
    fn lease_keys(
        &mut self,
        id: i64,
        budget: Option<Budget>,
    ) -> Result<Option<Vec<Bytes>>, QueryError> {
        self.source.lease_keys(id, budget)
    }

    fn caller(&mut self) -> Result<Actor, QueryError> {
        self.source.caller()
    }

    fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        self.source.wall_time_ms()
    }

    fn check_rows(&mut self) -> Result<(), QueryError> {
        self.source.check_rows()
    }
}

/// A module reads only its own rows through this, and they are all in the host table.
impl Tables for Recorded<Arc<dyn Tables + Send + Sync>> {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.recorder.0.lock().rows.add_through(key, key);
        self.source.get(table, key, visit)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let mut stopped_at = None;
        self.source.scan(table, start, end, reverse, &mut |key, value| {
            let flow = visit(key, value);
            if flow.is_break() {
                stopped_at = Some(key.to_vec());
            }
            flow
        })?;
        let rows = &mut self.recorder.0.lock().rows;
        match stopped_at {
            Some(last) if !reverse => rows.add_through(start, &last),
            _ => rows.add(start, end),
        }
        Ok(())
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.source.kind(table)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn covers(ranges: &Ranges, key: &[u8]) -> bool {
        ranges.0.iter().any(|(start, end)| **start <= *key && end.is_after(key))
    }

    #[test]
    fn few_reads_are_recorded_exactly() {
        let mut ranges = Ranges::default();
        ranges.add_through(b"b", b"b");
        ranges.add(b"d", b"f");
        ranges.add(b"e", b"e1");
        ranges.add(b"x", b"");
        ranges.limit();
        assert_eq!(ranges.0.len(), 3);
        let keys = ["a", "b", "b0", "d", "e5", "f", "x", "zz"];
        let covered = keys.into_iter().filter(|key| covers(&ranges, key.as_bytes()));
        assert_eq!(Vec::from_iter(covered), ["b", "d", "e5", "x", "zz"]);
    }

    #[test]
    fn many_and_long_reads_are_widened_but_never_lost() {
        let seed = rand::random();
        let mut random = StdRng::seed_from_u64(seed);
        let mut key = || {
            let padding = [0, MODULE_WAIT_PREFIX_BYTES - 2, 1_000][random.random_range(0..3)];
            [&random.random::<[u8; 2]>()[..], &vec![0xff; padding], &[random.random()]].concat()
        };
        let keys: Vec<_> = (0..20 * LIVE_QUERY_RANGES).map(|_| key()).collect();
        let mut ranges = Ranges::default();
        keys.iter().for_each(|key| ranges.add_through(key, key));
        ranges.limit();
        assert!(ranges.0.len() <= LIVE_QUERY_RANGES, "seed {seed}");
        assert!(ranges.0.iter().all(|(start, _)| start.len() <= MODULE_WAIT_PREFIX_BYTES));
        assert!(keys.iter().all(|key| covers(&ranges, key)), "seed {seed}");
    }
}
