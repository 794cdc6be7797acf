//! Compaction: older revisions become unreadable immediately, and their rows are removed in steps.
//!
//! A compaction at revision C keeps each key's newest revision up to C. If that is a tombstone, it
//! is kept only if it is exactly at C (as in etcd since 3.5.16). All other rows up to C are dead.
//!
//! A *sweep* reads `key` in the order of revisions, from the last finished compaction on. For each
//! key that it meets, it removes the dead rows up to there. Rows mostly die in the order in which they
//! were written, so the host frees whole pages. The same read computes the `compaction_hash`.
//!
//! Invariants:
//! - A sweep finds every dead row: it meets the row's successor, or the tombstone itself.
//! - A key's rows are removed oldest first, each from both `history` and `key`. The derived tables
//!   therefore always equal what `rebuild` would produce.
//! - A sweep ends at its own revision, even if a later compaction begins. The next sweep then covers
//!   all that have begun, so no rate of requests keeps one from finishing.
//!
//! The `meta` row `compactionSweep` holds a sweep's revision (8 bytes big-endian), and the key of
//! `key` at which it resumes. Machines before 1.0.4 ignore it, and may finish in its place.

use std::ops::ControlFlow;

use crate::mvcc::compaction_hash::{CompactionHash, Hasher};
use crate::mvcc::index::{self, HistoryRow};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::{Revision, number};
use crate::mvcc::state::{self, State};
use crate::rejection::Rejection;
use crate::tables::{CURRENT, HISTORY, KEY, META, Tables, corrupt, scan_all};
use crate::wire;
use crate::wire::request::{self, CompactionStep};

const SWEEP_KEY: &[u8] = b"compactionSweep";
/// Rows read per step, which then takes about two milliseconds.
const STEP_ROWS: u32 = 500;
/// Bytes that a step reads in order, and again of earlier rows, not counting the last row of each.
const STEP_BYTES: usize = 2 << 20;
/// Removing a row that an earlier compaction has kept rewrites its page. If there are at most this
/// many live keys per row of `history`, a sweep therefore begins at the first row, and rewrites each
/// page once.
const KEYS_PER_CHANGE: u64 = 8;
/// It stops reading those earlier rows if they have this size on average, and so share no page.
const LARGE_ROW_BYTES: usize = 4 << 10;

/// Starts a compaction and returns the new state.
pub fn begin<T: Tables>(tables: &mut T, state: State, revision: i64) -> Result<State, Rejection> {
    if revision <= state.compacted {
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

/// Returns the command for the next step, if a compaction is in progress. It stays the same during a
/// sweep, which lets the leader have several in flight.
pub fn next_task<T: Tables>(tables: &T, state: State) -> Option<Vec<u8>> {
    if !state.compaction_pending {
        return None;
    }
    let revision = Sweep::current(tables, &state).map_or(state.compacted, |sweep| sweep.revision);
    Some(request::encode_compaction_step(&CompactionStep { revision, row_limit: STEP_ROWS }))
}

/// Runs one step, whichever compaction it names, and returns the new state.
pub fn step<T: Tables>(tables: &mut T, state: State, step: &CompactionStep) -> State {
    if !state.compaction_pending {
        return state;
    }
    let mut sweep = Sweep::current(tables, &state).unwrap_or_else(|| Sweep::new(tables, &state));
    let page = read_page(tables, &state, &sweep, step.row_limit.max(1));
    let (dead, is_complete) = find_dead(tables, sweep.revision, page.rows);
    for (history_key, row_key) in dead {
        tables.delete(HISTORY, &history_key);
        tables.delete(KEY, &row_key);
    }
    match page.next {
        // The next step reads the same page, without the rows that are gone.
        _ if !is_complete => {}
        Some(next) => sweep.cursor = next,
        None => return finish(tables, state, sweep.revision),
    }
    tables.put(META, SWEEP_KEY, &[&sweep.revision.to_be_bytes()[..], &sweep.cursor].concat());
    state
}

fn finish<T: Tables>(tables: &mut T, state: State, revision: i64) -> State {
    tables.delete(META, SWEEP_KEY);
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
    fn new<T: Tables>(tables: &T, state: &State) -> Self {
        let keys = tables.count(CURRENT, &[], &[]);
        let is_dense = keys / KEYS_PER_CHANGE <= tables.count(HISTORY, &[], &[]);
        let cursor = if is_dense { Vec::new() } else { first_new_row(tables) };
        Self { revision: state.compacted, cursor }
    }

    fn current<T: Tables>(tables: &T, state: &State) -> Option<Self> {
        let sweep = tables.get(META, SWEEP_KEY, |row| match number(row, 0) {
            Some(revision) => Self { revision, cursor: row[8..].to_vec() },
            None => corrupt("the compaction sweep in the meta table is too short"),
        })?;
        let is_open = Some(sweep.revision) > state::finished_compaction(tables);
        (is_open && sweep.revision <= state.compacted).then_some(sweep)
    }
}

/// Where the rows begin that no finished compaction has dealt with. It has kept its own tombstones.
fn first_new_row<T: Tables>(tables: &T) -> Vec<u8> {
    let main = state::finished_compaction(tables).unwrap_or(0);
    Revision { main, sub: 0 }.key().to_vec()
}

/// The rows that one step has read.
struct Page {
    /// Each row's escaped user key, and its revision.
    rows: Vec<(Vec<u8>, Revision)>,
    /// `None` at the end of the sweep.
    next: Option<Vec<u8>>,
}

/// Reads the next rows, and adds them to the hash if that is of the sweep's compaction.
fn read_page<T: Tables>(tables: &mut T, state: &State, sweep: &Sweep, row_limit: u32) -> Page {
    let mut hasher = match CompactionHash::current(tables, state) {
        Some(hash) if sweep.revision == state.compacted && !hash.is_finished() => {
            Some(Hasher::new(hash))
        }
        _ => None,
    };
    let end = Revision { main: sweep.revision, sub: i64::MAX }.tombstone_key();
    let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
    let _ = scan_all(tables, KEY, &sweep.cursor, &end, row_limit, &mut |key, row| {
        let Some((revision, _)) = Revision::parse(key) else {
            corrupt("invalid revision key in the key table")
        };
        if let Some(hasher) = &mut hasher {
            hasher.add(key, row);
        }
        rows.push((index::escaped(KeyValue::expect(row).key), revision));
        bytes += key.len() + row.len();
        if rows.len() < row_limit as usize && bytes < STEP_BYTES {
            return ControlFlow::Continue(());
        }
        next = Some([key, &[0]].concat());
        ControlFlow::Break(())
    });
    if let Some(hasher) = hasher {
        hasher.finish(next.as_deref()).write(tables);
    }
    if bytes >= rows.len() * LARGE_ROW_BYTES {
        next = next.map(|next| next.max(first_new_row(tables)));
    }
    Page { rows, next }
}

/// A dead row's keys in `history` and in `key`.
type DeadRow = (Vec<u8>, Vec<u8>);

/// Finds the dead rows of a page's keys, up to the page's end. Also returns whether those are all:
/// it stops once the rows from before the page are too large.
fn find_dead<T: Tables>(
    tables: &T,
    compacted: i64,
    mut rows: Vec<(Vec<u8>, Revision)>,
) -> (Vec<DeadRow>, bool) {
    let Some(&(_, page_start)) = rows.first() else { return (Vec::new(), true) };
    rows.sort_unstable();
    let (mut dead, mut earlier_bytes) = (Vec::with_capacity(rows.len()), 0);
    for of_key in rows.chunk_by(|(one, _), (other, _)| one == other) {
        let (escaped_key, last) = &of_key[of_key.len() - 1];
        for (revision, is_tombstone) in
            dead_of_key(tables, escaped_key, *last, of_key.len(), compacted)
        {
            if earlier_bytes >= STEP_BYTES {
                return (dead, false);
            }
            let row_key = if is_tombstone {
                revision.tombstone_key().to_vec()
            } else {
                revision.key().to_vec()
            };
            if revision < page_start {
                earlier_bytes += tables.get(KEY, &row_key, <[u8]>::len).unwrap_or(0);
            }
            dead.push((index::history_key(escaped_key.clone(), revision), row_key));
        }
    }
    (dead, true)
}

/// The dead revisions of a key up to `last`, oldest first, and whether each is a tombstone. The page
/// has `page_rows` of them.
fn dead_of_key<T: Tables>(
    tables: &T,
    escaped_key: &[u8],
    last: Revision,
    page_rows: usize,
    compacted: i64,
) -> Vec<(Revision, bool)> {
    let end = index::history_key(escaped_key.to_vec(), Revision::end_of(compacted));
    let (mut rows, mut has_successor) = (Vec::new(), false);
    // One more row may come before the page's, and one after them.
    let _ =
        scan_all(tables, HISTORY, escaped_key, &end, page_rows as u32 + 2, &mut |key, value| {
            let past = HistoryRow::expect(key, value);
            has_successor = past.revision > last;
            if has_successor {
                return ControlFlow::Break(());
            }
            rows.push((past.revision, past.tombstone));
            ControlFlow::Continue(())
        });
    // Each row but the last is followed by another that is not after the compaction.
    let Some(&(revision, is_tombstone)) = rows.last() else { return rows };
    if has_successor || is_tombstone && revision.main < compacted {
        return rows;
    }
    let Some(key) = index::unescape(escaped_key) else { corrupt("invalid escaping of a key") };
    // A key's live revision is newer than all its rows in `history`.
    if index::newest(tables, &key).is_none_or(|entry| entry.mod_revision() > compacted) {
        rows.pop();
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;
    use crate::mvcc::write::Writer;
    use crate::wire::request::{Put, Request};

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

    /// A row of a page and an earlier one, their rows in `history`, the deletes of all four, the earlier
    /// one's length and a successor. A few more are in `meta`.
    const ROWS_MAX: u64 = 10 * STEP_ROWS as u64 + 20;

    /// A step blocks the apply loop, so its cost must not grow with the number of dead rows.
    #[test]
    fn step_is_bounded_in_rows_and_their_number_is_linear() {
        for (revisions, keys) in [(5_000, 100), (50_000, 100), (5_000, 1), (5_000, 2_000)] {
            let mut store = Store::new();
            (0..revisions).for_each(|revision| store.put(revision % keys, b""));
            let steps = store.compact();
            assert_eq!(store.rows() as u64, keys, "only live rows remain");
            assert_eq!(steps.len() as u64, revisions / u64::from(STEP_ROWS) + 1);
            assert!(steps.iter().all(|(rows, _)| *rows <= ROWS_MAX + revisions), "{steps:?}");
            assert!(steps[1..].iter().all(|(rows, _)| *rows <= ROWS_MAX), "{steps:?}");
        }
    }

    /// With only a row limit, a step over 250 values of 1 MB blocked the apply loop for 184 ms.
    #[test]
    fn step_is_bounded_in_bytes_also_of_rows_that_were_kept_before() {
        let (mut store, long) = (Store::new(), vec![b'v'; 1 << 20]);
        (0..40).for_each(|key| store.put(key % 20, &long));
        let mut steps = store.compact();
        (0..20).for_each(|key| store.put(key, b"short"));
        steps.extend(store.compact());
        assert_eq!(store.rows(), 20);
        let most = steps.iter().map(|(_, bytes)| *bytes).max();
        assert!((Some(STEP_BYTES)..Some(2 * STEP_BYTES + long.len())).contains(&most), "{most:?}");
    }

    #[test]
    fn few_changes_cost_few_rows_and_many_are_removed_in_order() {
        let mut store = Store::new();
        (0..10_000).for_each(|key| store.put(key, b""));
        store.compact();
        (0..100).for_each(|key| store.put(key * 97, b""));
        assert_eq!(store.compact().len(), 1);

        (0..5_000).for_each(|key| store.put(key * 7 % 10_000, b""));
        store.begin();
        let last_rows = |store: &Store| {
            Vec::from_iter(store.tables.table(KEY).map(|(key, _)| key.to_vec()))
                .split_off(store.rows() - 14_000)
        };
        let before = last_rows(&store);
        assert!(store.step().1 > 0);
        assert_eq!(last_rows(&store), before, "the first step removed a row from elsewhere");
    }

    #[test]
    fn compactions_finish_however_often_they_begin() {
        let mut store = Store::new();
        (0..5_000).for_each(|revision| store.put(revision % 100, b""));
        for round in 0..30 {
            (0..100).for_each(|key| store.put(key, b""));
            store.begin();
            store.step();
            assert!(round < 20 || !store.state.compaction_pending, "round {round}");
        }
        assert_eq!(store.rows(), 100);
    }
}
