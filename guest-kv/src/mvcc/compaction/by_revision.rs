//! A compaction sweep that scans the `key` table from the last finished compaction on, instead of
//! scanning all of `history`.
//!
//! Each scanned row supersedes the earlier revisions of its user key, and no other revision can
//! have become dead since that compaction. This method reads each row's value and needs one search
//! per row, so it is cheaper only if the compaction keeps most of `history`.
//!
//! Invariant: the cursor is `MARK` followed by a row key of the `key` table. Such a cursor sorts
//! before every key in `history`, so version 1.0.5, which lacks this method, continues by scanning
//! all of `history`.

use std::ops::ControlFlow;

use crate::mvcc::index::{self, HistoryRow};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::mvcc::{compaction_hash, state};
use crate::tables::{HISTORY, KEY, Tables, corrupt, scan_all};

/// The key of `history` for the empty key at revision 0, which does not exist.
const MARK: [u8; 18] = [0; 18];
/// A row costs as much here as reading this many rows of `history` that are kept.
const KEPT_ROWS_PER_ROW: u64 = 8;
/// The same for rows that are removed, which set the size of a step.
const REMOVED_ROWS_PER_ROW: u32 = 4;
/// The keys and values that a step reads, not counting the last row.
const STEP_BYTES: usize = 1 << 20;

/// Returns the row key in the `key` table at which the sweep starts or resumes, or `None` if the
/// sweep should scan `history` instead. `rows` is the row limit of one step.
pub fn start<T: Tables>(tables: &T, cursor: &[u8], revision: i64, rows: u32) -> Option<Vec<u8>> {
    if !cursor.is_empty() {
        return cursor.strip_prefix(&MARK).map(<[u8]>::to_vec);
    }
    // The tombstones of that revision itself were kept.
    let first = state::finished_compaction(tables).unwrap_or(0);
    let start = Revision { main: first, sub: 0 }.key();
    let end = Revision::end_of(revision).tombstone_key();
    // Counting the rows of `history` would cost fuel for each, so revisions stand for them.
    let kept = State::read(tables).revision.abs_diff(revision);
    let is_one_step = || {
        let rows = rows.div_ceil(REMOVED_ROWS_PER_ROW);
        compaction_hash::checksum(tables, KEY, &start, &end, rows, STEP_BYTES as u32).next.is_none()
    };
    if kept / KEPT_ROWS_PER_ROW >= revision.abs_diff(first) || (kept > 0 && is_one_step()) {
        Some(start.to_vec())
    } else {
        None
    }
}

/// Reads one step's rows from `start` on, and removes the revisions that they supersede. Returns
/// the next cursor, or `None` if no rows are left.
pub fn remove_dead<T: Tables>(
    tables: &mut T,
    start: &[u8],
    compacted: i64,
    rows: u32,
) -> Option<Vec<u8>> {
    let rows = rows.div_ceil(REMOVED_ROWS_PER_ROW);
    let end = Revision::end_of(compacted).tombstone_key();
    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    let _ = scan_all(tables, KEY, start, &end, rows + 1, &mut |row_key, row| {
        if changes.len() >= rows as usize || bytes >= STEP_BYTES {
            next = Some([&MARK, row_key].concat());
            return ControlFlow::Break(());
        }
        bytes += row.len();
        changes.push((parse(row_key), index::escaped(KeyValue::expect(row).key)));
        ControlFlow::Continue(())
    });
    // All reads come first, because a read after a write makes the host take that write.
    let mut dead = Vec::new();
    changes.reverse();
    changes.sort_by(|(_, one), (_, other)| one.cmp(other));
    changes.dedup_by(|(_, older), (_, newest)| older == newest);
    for ((mut kept, is_tombstone), escaped_key) in changes {
        if is_tombstone && kept.main < compacted {
            kept.sub += 1;
        }
        let (from, to) = index::history_span(&escaped_key, kept);
        let _ = scan_all(tables, HISTORY, &from, &to, rows + 1, &mut |key, value| {
            let HistoryRow { revision, tombstone, .. } = HistoryRow::expect(key, value);
            dead.push((key.to_vec(), revision, tombstone));
            ControlFlow::Continue(())
        });
    }
    for (key, revision, is_tombstone) in dead {
        tables.delete(HISTORY, &key);
        if is_tombstone {
            tables.delete(KEY, &revision.tombstone_key());
        } else {
            tables.delete(KEY, &revision.key());
        }
    }
    next
}

fn parse(row_key: &[u8]) -> (Revision, bool) {
    Revision::parse(row_key).unwrap_or_else(|| corrupt("invalid revision in the key table"))
}
