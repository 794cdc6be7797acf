//! Load.Sizes: reports what uses the space under a prefix.
//!
//! A scan reads the live keys. A second pass reads the `key` table, which also holds their old
//! revisions, because no query returns all of those. The size of the history is the difference
//! between the two passes. Both advance in short steps, and keep only bounded summaries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::ControlFlow;
use std::time::Instant;

use bytes::Bytes;
use instar_apply::{Fields, KEY_TABLE};
use instar_node::load::prefixes::{cut, directory, shorten};
use instar_node::load::{Sketch, rows};
use instar_storage::{StorageError, Tables, View};
use proto::instar::v1::{KeySize, LeaseSize, PrefixSize, SizesRequest, SizesResponse};
use proto::mvccpb::KeyValue;

use super::reader::{Reader, Rows, size};
use super::scan::{Progress, Task};
use crate::backend::RequestError;

/// Field numbers in `mvccpb.KeyValue`.
const KEY: u32 = 1;
const VALUE: u32 = 5;

/// What is counted under a prefix.
#[derive(Default, Clone, Copy)]
struct Sums {
    keys: u64,
    live_bytes: u64,
    stored_bytes: u64,
    recent_changes: u64,
}

impl Sums {
    fn add(&mut self, more: Sums) {
        self.keys += more.keys;
        self.live_bytes += more.live_bytes;
        self.stored_bytes += more.stored_bytes;
        self.recent_changes += more.recent_changes;
    }
}

/// The keys that rank highest, with their bytes and versions.
#[derive(Default)]
struct Highest(BinaryHeap<Reverse<(u64, Bytes, u64, i64)>>);

impl Highest {
    fn offer(&mut self, rank: u64, row: &KeyValue, limit: usize) {
        if self.0.len() >= limit {
            if self.0.peek().is_some_and(|Reverse((lowest, ..))| rank <= *lowest) {
                return;
            }
            self.0.pop();
        }
        self.0.push(Reverse((rank, Bytes::copy_from_slice(cut(&row.key)), size(row), row.version)));
    }

    fn sorted(self) -> Vec<KeySize> {
        let keys = self.0.into_sorted_vec().into_iter();
        keys.map(|Reverse((_, key, bytes, version))| KeySize { key, bytes, version }).collect()
    }
}

#[derive(Default)]
pub(super) struct Survey {
    prefix: Bytes,
    limit: usize,
    /// Changes after this revision are recent.
    recent_after: i64,
    prefixes: Sketch<Sums>,
    leases: Sketch<LeaseSize>,
    largest: Highest,
    most_rewritten: Highest,
    /// Where the second pass continues in the `key` table, and the bytes that it has read.
    position: Vec<u8>,
    pub(super) read_bytes: u64,
}

impl Survey {
    pub(super) fn new(request: &SizesRequest, recent_after: i64) -> Survey {
        let prefix = request.prefix.clone();
        let limit = rows::limit(request.limit);
        Survey { prefix, limit, recent_after, ..Survey::default() }
    }

    fn count(&mut self, key: &[u8], more: Sums) {
        let weight = more.live_bytes + more.stored_bytes;
        // With one owner, the sketch holds at least the empty prefix.
        if let Some(sums) = self.prefixes.value((), directory(cut(key)), weight, Sums::default) {
            sums.add(more);
        }
    }

    /// Continues the second pass, up to `revision`. Returns whether it is complete.
    pub(super) fn read_stored(
        &mut self,
        view: &View,
        revision: i64,
        deadline: Instant,
    ) -> Result<bool, StorageError> {
        let Some(table) = view.table_named(KEY_TABLE) else { return Ok(true) };
        let (start, end) = (std::mem::take(&mut self.position), revision.saturating_add(1));
        let recent = self.recent_after.saturating_add(1).to_be_bytes();
        view.scan(table, &start, &end.to_be_bytes(), false, &mut |row_key, row| {
            let field = |wanted| Fields(row).find(|(it, _)| *it == wanted).unwrap_or_default().1;
            let key = field(KEY);
            let recent_changes = u64::from(*row_key >= recent[..]);
            if key.starts_with(&self.prefix) {
                let stored_bytes = (key.len() + field(VALUE).len()) as u64;
                self.count(key, Sums { stored_bytes, recent_changes, ..Sums::default() });
            }
            self.read_bytes += (row_key.len() + row.len()) as u64;
            if Instant::now() < deadline {
                return ControlFlow::Continue(());
            }
            self.position = [row_key, &[0]].concat();
            ControlFlow::Break(())
        })?;
        Ok(self.position.is_empty())
    }

    /// `recent_seconds` is the time in which the recent changes were made.
    pub(super) fn finish(self, revision: i64, recent_seconds: f64) -> SizesResponse {
        let entries = self.prefixes.entries().iter();
        let mut entries = Vec::from_iter(entries.map(|entry| (entry.path.clone(), entry.value)));
        shorten(&self.prefix, entries.iter_mut().map(|(path, _)| path));
        let mut groups = BTreeMap::<Bytes, Sums>::new();
        let mut total = Sums::default();
        for (prefix, sums) in entries {
            groups.entry(prefix).or_default().add(sums);
            total.add(sums);
        }
        let size = |prefix: Bytes, sums: Sums, is_estimate| PrefixSize {
            prefix,
            keys: sums.keys,
            live_bytes: sums.live_bytes,
            history_bytes: sums.stored_bytes.saturating_sub(sums.live_bytes),
            revisions_per_second: sums.recent_changes as f64 / recent_seconds,
            is_estimate,
        };
        let group = |(prefix, sums): (Bytes, Sums)| {
            let is_estimate = self.prefixes.is_estimate(&prefix);
            size(prefix, sums, is_estimate)
        };
        let mut prefixes = Vec::from_iter(groups.into_iter().map(group));
        prefixes.sort_by_key(|prefix| Reverse(prefix.live_bytes + prefix.history_bytes));
        prefixes.truncate(self.limit);
        let is_estimate = self.leases.inexact_level().is_some();
        let leases = self.leases.entries().iter();
        let mut leases =
            Vec::from_iter(leases.map(|it| LeaseSize { is_estimate, ..it.value.clone() }));
        leases.sort_by_key(|lease| Reverse(lease.keys));
        leases.truncate(self.limit);
        SizesResponse {
            progress: 1.0,
            revision,
            total: Some(size(self.prefix, total, false)),
            prefixes,
            largest_keys: self.largest.sorted(),
            most_rewritten_keys: self.most_rewritten.sorted(),
            leases,
        }
    }
}

impl Task for Survey {
    type Response = SizesResponse;

    fn rows(&self) -> Rows {
        Rows::WithValues
    }

    fn visit(
        &mut self,
        _: &mut Reader<'_, '_>,
        row: &KeyValue,
    ) -> Result<ControlFlow<()>, RequestError> {
        self.count(&row.key, Sums { keys: 1, live_bytes: size(row), ..Sums::default() });
        self.largest.offer(size(row), row, self.limit);
        if row.version > 1 {
            self.most_rewritten.offer(row.version.cast_unsigned(), row, self.limit);
        }
        let key = || Bytes::copy_from_slice(cut(&row.key));
        let new = || LeaseSize { id: row.lease, key: key(), ..LeaseSize::default() };
        if row.lease != 0
            && let Some(lease) = self.leases.value(row.lease, &[], 1, new)
        {
            lease.keys += 1;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// The first pass is the first half of the progress.
    fn response(&mut self, Progress { visited_keys, keys, .. }: Progress) -> SizesResponse {
        let progress = visited_keys as f64 / keys.max(1) as f64 / 2.0;
        SizesResponse { progress, ..SizesResponse::default() }
    }
}
