//! Compaction: older revisions become unreadable immediately, and their rows are removed in steps.
//!
//! A compaction at revision C keeps each key's newest revision up to C. If that is a tombstone, it
//! is kept only if it is exactly at C (as in etcd since 3.5.16). All other rows up to C are dead.
//!
//! A *sweep* is one pass that removes the dead rows. It first finishes the `compaction_hash`. It
//! then scans `history`, where the revisions of a key are adjacent, and removes the dead revisions.
//! The scan reads no user values, and changes each part of the index only once. The matching rows
//! of the `key` table are deleted in no particular order, but the host batches those deletions.
//!
//! If a compaction removes only a small part of a long history, the sweep instead reads just the
//! compacted revisions (`by_revision`).
//!
//! Invariants:
//! - A key's rows are removed oldest first, each from both `history` and `key`. The derived tables
//!   therefore always equal what `rebuild` would produce, and an earlier machine can continue.
//! - A sweep keeps its target revision, even if a later compaction begins. The next sweep then
//!   covers all compactions that have begun meanwhile, so frequent compaction requests cannot keep
//!   a sweep from finishing.
//!
//! The `meta` row `compactionScan` holds a sweep's revision (8 bytes big-endian), and the key in
//! `history` at which the sweep resumes. State machines before 1.0.5 ignore the row, and may finish
//! the compaction with their own method.

mod by_revision;

use std::ops::ControlFlow;

use crate::mvcc::compaction_hash::CompactionHash;
use crate::mvcc::index::{self, HistoryRow};
use crate::mvcc::revision::{Revision, number};
use crate::mvcc::state::{self, State};
use crate::rejection::Rejection;
use crate::tables::{HISTORY, KEY, META, Tables, corrupt, scan_all};
use crate::wire;
use crate::wire::request::{self, CompactionStep};

const SWEEP_KEY: &[u8] = b"compactionScan";
/// The progress of version 1.0.4, which reads `key` instead.
const EARLIER_SWEEP_KEY: &[u8] = b"compactionSweep";
/// Rows of `history` per step, which then takes about two milliseconds. Other writes wait for a step, and
/// smaller steps take more time per row.
const STEP_ROWS: u32 = 1_000;
/// The keys of `history` that a step reads, not counting the last two.
const STEP_KEY_BYTES: usize = 1 << 20;
/// What a step hashes, for each row that it could read of `history`.
const HASHED_ROWS_PER_ROW: u32 = 4;
const HASHED_BYTES_PER_ROW: u32 = 4 << 10;

/// Starts a compaction and returns the new state.
pub fn begin<T: Tables>(tables: &mut T, state: State, revision: i64) -> Result<State, Rejection> {
    if revision <= state.compacted || super::skips::is_skipped(tables, &state, revision) {
        return Err(Rejection::compacted());
    }
    if revision > state.revision {
        return Err(Rejection::future_revision());
    }
    state::set_scheduled_compaction(tables, revision);
    CompactionHash::new(state.compacted, revision).write(tables);
    state::delete_compaction_cursor(tables);
    let state = State { compacted: revision, compaction_pending: true, ..state };
    state.write(tables);
    Ok(state)
}

/// Returns the command for the next step, if a compaction is in progress. The command is the same
/// for every step of a sweep, so the leader can have several steps in flight.
pub fn next_task<T: Tables>(tables: &T, state: State) -> Option<Vec<u8>> {
    if !state.compaction_pending {
        return None;
    }
    let revision = Sweep::current(tables, &state).map_or(state.compacted, |sweep| sweep.revision);
    Some(request::encode_compaction_step(&CompactionStep { revision, row_limit: STEP_ROWS }))
}

/// Runs one step of the current sweep, and returns the new state. The revision in `step` is
/// ignored.
pub fn step<T: Tables>(tables: &mut T, state: State, step: &CompactionStep) -> State {
    if !state.compaction_pending {
        return state;
    }
    let first = || Sweep { revision: state.compacted, cursor: Vec::new() };
    let mut sweep = Sweep::current(tables, &state).unwrap_or_else(first);
    let rows = step.row_limit.clamp(1, STEP_ROWS);
    // The hash of a later compaction covers no row that this sweep removes.
    if sweep.revision < state.compacted || finish_hash(tables, &state, rows) {
        let next = match by_revision::start(tables, &sweep.cursor, sweep.revision, rows) {
            Some(start) => by_revision::remove_dead(tables, &start, sweep.revision, rows),
            None => remove_dead(tables, &sweep, rows),
        };
        match next {
            Some(next) => sweep.cursor = next,
            None => return finish(tables, state, sweep.revision),
        }
    }
    tables.put(META, SWEEP_KEY, &[&sweep.revision.to_be_bytes()[..], &sweep.cursor].concat());
    state
}

fn finish<T: Tables>(tables: &mut T, state: State, revision: i64) -> State {
    tables.delete(META, SWEEP_KEY);
    tables.delete(META, EARLIER_SWEEP_KEY);
    state::set_finished_compaction(tables, revision);
    if revision < state.compacted {
        return state;
    }
    state::delete_compaction_cursor(tables);
    let state = State { compaction_pending: false, ..state };
    state.write(tables);
    state
}

/// Returns an encoded instar.kv.CompactionProgress.
pub fn progress<T: Tables>(tables: &T) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_int64(&mut out, 1, state::scheduled_compaction(tables).unwrap_or(0));
    wire::put_int64(&mut out, 2, state::finished_compaction(tables).unwrap_or(0));
    wire::put_bool(&mut out, 3, State::read(tables).compaction_pending);
    out
}

struct Sweep {
    /// It removes the rows that are dead at this revision.
    revision: i64,
    cursor: Vec<u8>,
}

impl Sweep {
    fn current<T: Tables>(tables: &T, state: &State) -> Option<Self> {
        let sweep = tables.get(META, SWEEP_KEY, |row| match number(row, 0) {
            Some(revision) => Self { revision, cursor: row[8..].to_vec() },
            None => corrupt("the compaction sweep in the meta table is too short"),
        })?;
        let is_open = Some(sweep.revision) > state::finished_compaction(tables);
        (is_open && sweep.revision <= state.compacted).then_some(sweep)
    }
}

/// Continues the hash of the last compaction. Returns whether nothing is left of it.
fn finish_hash<T: Tables>(tables: &mut T, state: &State, rows: u32) -> bool {
    match CompactionHash::current(tables, state) {
        Some(mut hash) if !hash.is_finished() => {
            hash.advance(tables, rows * HASHED_ROWS_PER_ROW, rows * HASHED_BYTES_PER_ROW);
            hash.write(tables);
            hash.is_finished()
        }
        _ => true,
    }
}

/// A row of `history`, whose key is in a buffer.
struct Past {
    key: std::ops::Range<usize>,
    revision: Revision,
    is_tombstone: bool,
}

/// Removes the dead ones among the next rows of `history`. Returns where to resume, if any are left.
fn remove_dead<T: Tables>(tables: &mut T, sweep: &Sweep, rows: u32) -> Option<Vec<u8>> {
    // One more row decides about the last, and is read again by the next step.
    let (mut keys, mut page) = (Vec::new(), Vec::with_capacity(rows as usize + 1));
    let read = scan_all(tables, HISTORY, &sweep.cursor, &[], rows + 1, &mut |key, value| {
        let HistoryRow { revision, tombstone, .. } = HistoryRow::expect(key, value);
        let key_at = keys.len();
        keys.extend_from_slice(key);
        page.push(Past { key: key_at..keys.len(), revision, is_tombstone: tombstone });
        let is_full = page.len() > rows as usize || key_at >= STEP_KEY_BYTES;
        if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let key = |past: &Past| &keys[past.key.clone()];
    let escaped_key = |past: &Past| index::escaped_key_of(key(past));
    let mut dead = Vec::with_capacity(page.len());
    for (at, past) in page.iter().enumerate().take(page.len() - usize::from(read.is_break())) {
        let successor = page.get(at + 1).filter(|next| escaped_key(next) == escaped_key(past));
        if is_dead(tables, sweep.revision, past, escaped_key(past), successor) {
            dead.push(past);
        }
    }
    for past in &dead {
        tables.delete(HISTORY, key(past));
    }
    // The host takes ascending keys fastest.
    dead.sort_unstable_by_key(|past| past.revision);
    for Past { revision, is_tombstone, .. } in dead {
        if *is_tombstone {
            tables.delete(KEY, &revision.tombstone_key());
        } else {
            tables.delete(KEY, &revision.key());
        }
    }
    page.last().filter(|_| read.is_break()).map(|last| key(last).to_vec())
}

/// `successor` is the key's next row in `history`.
fn is_dead<T: Tables>(
    tables: &T,
    compacted: i64,
    past: &Past,
    escaped_key: &[u8],
    successor: Option<&Past>,
) -> bool {
    match successor {
        _ if past.revision.main > compacted => false,
        _ if past.is_tombstone && past.revision.main < compacted => true,
        Some(successor) => successor.revision.main <= compacted,
        None => {
            let Some(key) = index::unescape(escaped_key) else {
                corrupt("invalid escaping of a key")
            };
            index::newest(tables, &key).is_some_and(|live| live.mod_revision() <= compacted)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;
    use crate::mvcc::write::Writer;
    use crate::wire::request::{DeleteRange, Put, Request};

    struct Store {
        tables: MemoryTables,
        state: State,
    }

    impl Store {
        fn new() -> Self {
            let tables = MemoryTables::default();
            Self { state: State::read(&tables), tables }
        }

        fn put(&mut self, key: u64, value: &[u8]) {
            let mut writer = Writer::new(&mut self.tables, self.state);
            writer.put(&Put { key: &key.to_be_bytes(), value, ..Put::default() }, &mut Vec::new());
            (self.state, _) = writer.finish();
        }

        fn delete(&mut self, key: u64) {
            let mut writer = Writer::new(&mut self.tables, self.state);
            let request = DeleteRange { key: &key.to_be_bytes(), ..DeleteRange::default() };
            writer.delete_range(&request, &mut Vec::new());
            (self.state, _) = writer.finish();
        }

        fn begin(&mut self) {
            self.state =
                begin(&mut self.tables, self.state, self.state.revision).expect("it is new");
        }

        /// Returns the rows that the step accessed, and the bytes that it removed.
        fn step(&mut self) -> (u64, usize) {
            let task = next_task(&self.tables, self.state).expect("a compaction is in progress");
            let Ok(Request::CompactionStep(task)) = Request::parse(&task) else {
                panic!("expected a compaction step");
            };
            let bytes =
                |tables: &MemoryTables| tables.table(KEY).map(|(_, row)| row.len()).sum::<usize>();
            let (bytes_before, rows_before) =
                (bytes(&self.tables), self.tables.reads() + self.tables.writes());
            self.state = step(&mut self.tables, self.state, &task);
            let rows = self.tables.reads() + self.tables.writes() - rows_before;
            (rows, bytes_before - bytes(&self.tables))
        }

        /// Compacts everything, and returns the cost of each step.
        fn compact(&mut self) -> Vec<(u64, usize)> {
            self.begin();
            Vec::from_iter(std::iter::from_fn(|| {
                self.state.compaction_pending.then(|| self.step())
            }))
        }

        fn rows(&self) -> usize {
            self.tables.table(KEY).count()
        }
    }

    /// The rows that it hashes, and for each of the others: itself, its live revision and two deletes. A
    /// few more are in `meta`.
    const ROWS_MAX: u64 = 8 * STEP_ROWS as u64 + 20;

    /// A step blocks the apply loop, so its cost must not grow with the number of dead rows.
    #[test]
    fn step_is_bounded_in_rows_and_their_number_is_linear() {
        for (revisions, keys) in [(5_000, 100), (50_000, 100), (5_000, 1), (5_000, 2_000)] {
            let mut store = Store::new();
            (0..revisions).for_each(|revision| store.put(revision % keys, b""));
            let steps = store.compact();
            assert_eq!(store.rows() as u64, keys, "only live rows remain");
            assert!(steps.len() as u64 <= 2 * revisions / u64::from(STEP_ROWS));
            assert!(steps.iter().all(|(rows, _)| *rows <= ROWS_MAX), "{steps:?}");
        }
    }

    #[test]
    fn hash_step_is_bounded_in_bytes() {
        let (mut store, long) = (Store::new(), vec![b'v'; 1 << 20]);
        (0..40).for_each(|key| store.put(key % 20, &long));
        assert_eq!(store.compact().len(), 10);
        assert_eq!(store.rows(), 20);
    }

    #[test]
    fn few_changes_cost_few_rows() {
        let mut store = Store::new();
        (0..10_000).for_each(|key| store.put(key, b""));
        store.compact();
        (0..100).for_each(|key| store.put(key * 97, b""));
        let steps = store.compact();
        assert!(matches!(steps[..], [(..600, _)]), "{steps:?}");
        assert_eq!(store.rows(), 10_000);
    }

    #[test]
    fn compactions_finish_however_often_they_begin() {
        let mut store = Store::new();
        (0..5_000).for_each(|revision| store.put(revision % 100, b""));
        for round in 0..80 {
            (0..100).for_each(|key| store.put(key, b""));
            store.begin();
            store.step();
            assert!(round < 70 || !store.state.compaction_pending, "round {round}");
        }
        assert_eq!(store.rows(), 100);
    }

    #[test]
    fn cost_does_not_depend_on_the_history_that_is_kept() {
        let costs = [20_000, 200_000].map(|revisions| {
            let mut store = Store::new();
            (0..revisions).for_each(|revision| store.put(revision % 100, b""));
            let mut steps = Vec::new();
            for revision in [201, 301, 1_301] {
                store.state = begin(&mut store.tables, store.state, revision).expect("it is new");
                while store.state.compaction_pending {
                    steps.push(store.step());
                }
                assert_eq!(store.rows() as u64, revisions + 101 - revision as u64);
            }
            steps
        });
        assert_eq!(costs[0], costs[1]);
    }

    /// An earlier machine, which only reads `history`, may take over after any step.
    #[test]
    fn both_orders_remove_the_same_rows() {
        for switch_after in [1, 5, usize::MAX] {
            let mut stores = [Store::new(), Store::new()];
            for store in &mut stores {
                for number in 0..3_000_u64 {
                    let key = number * number % 23;
                    if number % 5 == 0 { store.delete(key) } else { store.put(key, b"") }
                }
            }
            for revision in (2..400).step_by(13) {
                for (store, steps) in stores.iter_mut().zip([0, switch_after]) {
                    let tables = &mut store.tables;
                    let mut cursor = Some(Vec::new());
                    for _ in 0..steps {
                        let Some(at) = &cursor else { break };
                        let start = by_revision::start(tables, at, revision, 4).expect("few rows");
                        cursor = by_revision::remove_dead(tables, &start, revision, 4);
                    }
                    while let Some(at) = cursor {
                        cursor = remove_dead(tables, &Sweep { revision, cursor: at }, 500);
                    }
                    state::set_finished_compaction(tables, revision);
                }
                for table in [KEY, HISTORY] {
                    let [by_key, mixed] = &stores;
                    assert!(by_key.tables.table(table).eq(mixed.tables.table(table)), "{revision}");
                }
            }
        }
    }
}
