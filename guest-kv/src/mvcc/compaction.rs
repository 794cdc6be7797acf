//! Compaction: older revisions become unreadable immediately, and their rows are removed in steps.
//!
//! A compaction at revision C keeps each key's newest revision up to C. If that is a tombstone, it
//! is kept only if it is exactly at C (as in etcd since 3.5.16). All other rows up to C are dead.
//! Every dead row is in `history`, so a step resumes its scan of that table and deletes each dead
//! row from both `history` and `key`. The derived tables therefore always equal what `rebuild`
//! would produce.
//!
//! Writes between steps cannot make the scan miss a row: a revision that is superseded after the
//! cursor has passed it was live until then, so its successor is above C and it must be kept.
//!
//! The first steps hash the rows since the previous compaction (`compaction_hash`).

use std::ops::ControlFlow;

use crate::mvcc::compaction_hash::CompactionHash;
use crate::mvcc::index::{self, HistoryRow};
use crate::mvcc::revision::Revision;
use crate::mvcc::state::{self, State};
use crate::rejection::Rejection;
use crate::tables::{HISTORY, KEY, Tables, corrupt};
use crate::wire;
use crate::wire::request::{self, CompactionStep};

/// Rows examined per step. Dead rows are scattered over `key` and may cost a page each, so a step
/// takes a few milliseconds with a million rows.
const STEP_ROWS: u32 = 150;
/// Bytes processed per step, not counting the last row. Deleting a row reads all of it, at about 1
/// ms per megabyte.
const STEP_BYTES: usize = 4 << 20;
/// A step hashes this many times more rows than it would examine, because they are adjacent.
const HASH_ROWS_FACTOR: u64 = 16;
/// Rows per scan.
const PAGE_ROWS: u32 = 75;

/// Starts a compaction and returns the new state.
///
/// It supersedes a compaction in progress, whose dead rows are also dead at the later revision.
pub fn begin<T: Tables>(tables: &mut T, state: State, revision: i64) -> Result<State, Rejection> {
    if revision <= state.compacted {
        return Err(Rejection::compacted());
    }
    if revision > state.revision {
        return Err(Rejection::future_revision());
    }
    state::set_scheduled_compaction(tables, revision);
    CompactionHash::new(state.compacted, revision).write(tables);
    state::set_compaction_cursor(tables, &[]);
    let state = State { compacted: revision, compaction_pending: true, ..state };
    state.write(tables);
    Ok(state)
}

/// Returns the command for the next step, if a compaction is in progress.
pub fn next_task(state: State) -> Option<Vec<u8>> {
    let step = CompactionStep { revision: state.compacted, row_limit: STEP_ROWS };
    state.compaction_pending.then(|| request::encode_compaction_step(&step))
}

/// Runs one compaction step and returns the new state. A step of a finished or superseded
/// compaction does nothing.
pub fn step<T: Tables>(tables: &mut T, state: State, step: &CompactionStep) -> State {
    if !state.compaction_pending || step.revision != state.compacted {
        return state;
    }
    // A row is classified when the next one is read, so a limit below 2 would make no progress.
    let row_limit = step.row_limit.max(2);
    if let Some(mut hash) = CompactionHash::current(tables, &state).filter(|it| !it.is_finished()) {
        hash.advance(tables, u64::from(row_limit) * HASH_ROWS_FACTOR, STEP_BYTES as u64);
        hash.write(tables);
        if !hash.is_finished() {
            return state;
        }
    }
    let cursor = state::compaction_cursor(tables);
    let (dead, next) = find_dead(tables, state.compacted, &cursor, row_limit);
    for row in dead {
        tables.delete(HISTORY, &row.history_key);
        tables.delete(KEY, &row.row_key());
    }
    match next {
        Some(cursor) => {
            state::set_compaction_cursor(tables, &cursor);
            state
        }
        None => {
            state::set_compaction_cursor(tables, &[]);
            state::set_finished_compaction(tables, state.compacted);
            let state = State { compaction_pending: false, ..state };
            state.write(tables);
            state
        }
    }
}

/// Returns an encoded instar.kv.CompactionProgress.
pub fn progress<T: Tables>(tables: &T) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_int64(&mut out, 1, state::scheduled_compaction(tables).unwrap_or(0));
    wire::put_int64(&mut out, 2, state::finished_compaction(tables).unwrap_or(0));
    wire::put_bool(&mut out, 3, State::read(tables).compaction_pending);
    out
}

/// A row of `history` that may be dead.
struct Candidate {
    history_key: Vec<u8>,
    key_length: usize,
    revision: Revision,
    tombstone: bool,
}

impl Candidate {
    fn new(key: &[u8], past: &HistoryRow<'_>) -> Self {
        Candidate {
            history_key: key.to_vec(),
            key_length: past.escaped_key.len(),
            revision: past.revision,
            tombstone: past.tombstone,
        }
    }

    fn escaped_key(&self) -> &[u8] {
        &self.history_key[..self.key_length]
    }

    /// Its key in the `key` table.
    fn row_key(&self) -> Vec<u8> {
        if self.tombstone {
            self.revision.tombstone_key().to_vec()
        } else {
            self.revision.key().to_vec()
        }
    }
}

/// Finds the dead rows among the next `row_limit` rows of `history` (fewer if they are large). Also
/// returns the cursor to resume from, or `None` at the end of the table.
fn find_dead<T: Tables>(
    tables: &T,
    compacted: i64,
    cursor: &[u8],
    row_limit: u32,
) -> (Vec<Candidate>, Option<Vec<u8>>) {
    let mut dead = Vec::new();
    let mut pending: Option<Candidate> = None;
    let (mut seen, mut bytes) = (0, 0);
    let mut from = Some(cursor.to_vec());
    while let Some(start) = from {
        let page_rows = PAGE_ROWS.min(row_limit - seen);
        from = tables.scan(HISTORY, &start, &[], page_rows, &mut |key, value| {
            let past = HistoryRow::expect(key, value);
            seen += 1;
            if let Some(row) = pending.take() {
                bytes += row.history_key.len();
                let successor = (row.escaped_key() == past.escaped_key).then_some(past.revision);
                if is_dead(tables, &row, successor, compacted) {
                    bytes += tables.get(KEY, &row.row_key(), <[u8]>::len).unwrap_or(0);
                    dead.push(row);
                }
            }
            pending = Some(Candidate::new(key, &past));
            if bytes < STEP_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if bytes >= STEP_BYTES || seen >= row_limit && from.is_some() {
            return (dead, pending.map(|row| row.history_key));
        }
    }
    if let Some(row) = pending.filter(|row| is_dead(tables, row, None, compacted)) {
        dead.push(row);
    }
    (dead, None)
}

/// Whether a row is dead, given the revision of the same key that follows it in `history`.
fn is_dead<T: Tables>(
    tables: &T,
    row: &Candidate,
    successor: Option<Revision>,
    compacted: i64,
) -> bool {
    if row.revision.main > compacted {
        return false;
    }
    let successor = successor.or_else(|| {
        let Some(key) = index::unescape(row.escaped_key()) else {
            corrupt("invalid key escaping in the history table")
        };
        // A key's live revision is newer than all its rows in `history`.
        index::newest(tables, &key).map(|entry| entry.revision())
    });
    match successor {
        Some(successor) if successor.main <= compacted => true,
        _ => row.tombstone && row.revision.main < compacted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;
    use crate::mvcc::write::Writer;
    use crate::wire::request::{Put, Request};

    /// Writes `revisions` revisions of 100 keys, cycling through `values`, and compacts them all.
    /// Returns the maximum number of rows accessed and of bytes removed in one step.
    fn max_step_cost(revisions: u64, values: &[&[u8]]) -> (u64, usize) {
        let mut tables = MemoryTables::default();
        let mut state = State::read(&tables);
        for (revision, value) in (0..revisions).zip(values.iter().cycle()) {
            let key = (revision % 100).to_be_bytes();
            let mut writer = Writer::new(&mut tables, state);
            writer.put(&Put { key: &key, value, ..Put::default() }, &mut Vec::new());
            (state, _) = writer.finish();
        }
        state = begin(&mut tables, state, state.revision).expect("nothing is compacted yet");
        let rows = |tables: &MemoryTables| tables.reads() + tables.writes();
        let bytes =
            |tables: &MemoryTables| tables.table(KEY).map(|(_, row)| row.len()).sum::<usize>();
        let (mut max_rows, mut max_bytes) = (0, 0);
        while let Some(task) = next_task(state) {
            let Ok(Request::CompactionStep(task)) = Request::parse(&task) else {
                panic!("expected a compaction step");
            };
            let (rows_before, bytes_before) = (rows(&tables), bytes(&tables));
            state = step(&mut tables, state, &task);
            max_rows = max_rows.max(rows(&tables) - rows_before);
            max_bytes = max_bytes.max(bytes_before - bytes(&tables));
        }
        assert_eq!(tables.table(KEY).count(), 100, "only live rows remain");
        (max_rows, max_bytes)
    }

    /// Five accesses per examined row (the row, its successor, its length and two deletes), the
    /// hashed rows, and a few in `meta`.
    const ROWS_MAX: u64 = (5 + HASH_ROWS_FACTOR) * STEP_ROWS as u64 + 20;

    /// A step blocks the apply loop, so its cost must not grow with the number of dead rows.
    #[test]
    fn step_is_bounded_in_rows() {
        for revisions in [5_000, 50_000] {
            let (rows, _) = max_step_cost(revisions, &[b""]);
            assert!(rows <= ROWS_MAX, "{rows} rows in a step, of {revisions} revisions");
        }
    }

    /// With only a row limit, a step over 250 values of 1 MB blocked the apply loop for 184 ms.
    #[test]
    fn step_is_bounded_in_bytes() {
        let long = vec![b'v'; 1 << 20];
        let (rows, bytes) = max_step_cost(400, &[&long, b"", b"short", b"", b"", b"", b""]);
        assert!(rows <= ROWS_MAX, "{rows} rows in a step");
        assert!(bytes >= STEP_BYTES, "no step reached the byte limit");
        assert!(bytes < STEP_BYTES + long.len() + 100, "{bytes} bytes in a step");
    }
}
