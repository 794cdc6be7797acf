//! Compares the overlay with a naive model.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{INDEX, OTHER, ROWS, applied_state, rows_of, seed, specs};
use crate::{
    AppliedState, Overlay, Rebuild, State, StorageError, TableId, TableKind, TableSpec, Tables,
    files,
};

type Model = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;

const TABLES: [TableId; 3] = [ROWS, INDEX, OTHER];

fn key(random: &mut StdRng) -> Vec<u8> {
    let length = random.random_range(0..4);
    (0..length).map(|_| random.random_range(b'a'..b'd')).collect()
}

fn within(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    key >= start && (end.is_empty() || key < end)
}

/// Compares a random range with the model, using every read method.
fn compare(tables: &impl Tables, model: &Model, random: &mut StdRng) {
    let table = *TABLES.choose(random).unwrap();
    let (start, end) = (key(random), key(random));
    let mut expected: Vec<_> = model
        .iter()
        .filter(|((of, key), _)| *of == table && within(key, &start, &end))
        .map(|((_, key), value)| (key.clone(), value.clone()))
        .collect();
    assert_eq!(tables.count(table, &start, &end).unwrap(), expected.len() as u64);
    let limit = random.random_range(0..10);
    let counted = tables.count_up_to(table, &start, &end, limit).unwrap();
    assert_eq!(counted.min(limit + 1), (expected.len() as u64).min(limit + 1));

    let reverse = random.random();
    if reverse {
        expected.reverse();
    }
    let most = random.random_range(1..20);
    expected.truncate(most);
    let mut found = Vec::new();
    tables
        .scan(table, &start, &end, reverse, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            if found.len() == most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .unwrap();
    assert_eq!(found, expected, "{start:?} to {end:?}, reverse: {reverse}");

    let mut value = None;
    let there = tables.get(table, &start, &mut |bytes| value = Some(bytes.to_vec())).unwrap();
    assert_eq!(value.as_ref(), model.get(&(table, start.clone())));
    assert_eq!(there, value.is_some());
    compare_many(tables, model, table, random);
}

fn compare_many(tables: &impl Tables, model: &Model, table: TableId, random: &mut StdRng) {
    let length = random.random_range(1..4);
    let keys: Vec<_> = model
        .keys()
        .filter(|(of, key)| *of == table && key.len() == length && random.random_bool(0.7))
        .map(|(_, key)| key.clone())
        .collect();
    let mut keys = keys;
    if random.random_bool(0.3) {
        keys.reverse();
    }
    let missing = random.random_bool(0.2);
    if missing {
        keys.insert(random.random_range(0..=keys.len()), vec![b'z'; length]);
    }
    let mut found = Vec::new();
    let wanted = random.random_range(1..=2 * keys.len() + 1);
    let visit = &mut |value: &[u8]| {
        found.push(value.to_vec());
        if found.len() == wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let all = tables.get_many(table, &keys.concat(), length, visit).unwrap();
    keys.truncate(wanted);
    let expected: Vec<_> = keys.iter().map_while(|key| model.get(&(table, key.clone()))).collect();
    assert_eq!(all, expected.len() == keys.len());
    assert!(found.iter().eq(expected));
}

/// Applies one random write to the overlay and the model.
fn write(overlay: &mut Overlay, model: &mut Model, random: &mut StdRng) {
    let table = *TABLES.choose(random).unwrap();
    let key = key(random);
    match random.random_range(0..8) {
        0 => {
            let end = super::overlay::key(random);
            let before = model.len();
            model.retain(|(of, row), _| *of != table || !within(row, &key, &end));
            let removed = overlay.delete_range(table, &key, &end).unwrap();
            assert_eq!(removed, (before - model.len()) as u64);
        }
        1 | 2 => {
            overlay.delete(table, &key).unwrap();
            model.remove(&(table, key));
        }
        _ => {
            let value = vec![random.random(); random.random_range(0..5)];
            overlay.put(table, &key, &value).unwrap();
            assert!(overlay.wrote(table, &key).unwrap());
            model.insert((table, key), value);
        }
    }
}

/// Long batches, which spill many times to a file, and return to savepoints between the spills.
#[test]
fn spilled_batches_match_the_model() {
    let mut random = StdRng::seed_from_u64(seed());
    let directory = tempfile::tempdir().unwrap();
    let (path, cache) = (directory.path(), crate::limits::STATE_CACHE_BYTES);
    let budget = crate::DiskBudget::open(path, path, None).unwrap();
    let mut state = State::open_within(path, &files(), &specs(), cache..=cache, budget).unwrap();
    state.write_in_background().unwrap();
    let mut model = Model::new();
    for batch in 1..40 {
        let mut overlay = state.overlay();
        let mut savepoints = Vec::new();
        for _ in 0..12 {
            savepoints.push((overlay.savepoint(), model.clone()));
            let mut written = std::collections::BTreeSet::new();
            for _ in 0..random.random_range(0..60) {
                let row = (*TABLES.choose(&mut random).unwrap(), key(&mut random));
                let is_first = written.insert(row.clone());
                if random.random() {
                    let existed = model.remove(&row).is_some();
                    assert_eq!(overlay.remove(row.0, &row.1), Ok(existed && is_first));
                } else {
                    let value = vec![random.random(); 3];
                    overlay.put(row.0, &row.1, &value).unwrap();
                    model.insert(row, value);
                }
                compare(&overlay, &model, &mut random);
            }
            let under_a =
                written.iter().filter(|(table, key)| *table == ROWS && key.starts_with(b"a"));
            let keys = overlay.written_keys(ROWS, b"a").unwrap();
            assert!(keys.keys_from(b"").eq(under_a.map(|(_, key)| key.clone())));
            overlay.finish_entry();
            if random.random_bool(0.3) {
                let savepoint;
                (savepoint, model) =
                    savepoints.split_off(random.random_range(0..savepoints.len())).remove(0);
                overlay.roll_back(savepoint);
            }
        }
        let writes = overlay.into_writes();
        let private = state.view().with_writes(&writes).unwrap();
        let view = state.commit(writes, applied_state(batch)).unwrap();
        let expected =
            model.iter().map(|((table, key), value)| (*table, key.clone(), value.clone()));
        for table in TABLES {
            let expected = Vec::from_iter(expected.clone().filter(|(of, ..)| *of == table));
            assert_eq!([rows_of(&*view, table), rows_of(&*private, table)], [&expected[..]; 2]);
        }
    }
}

#[test]
fn overlay_matches_the_model() {
    let mut random = StdRng::seed_from_u64(seed());
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut model = Model::new();
    for batch in 1..200 {
        let mut overlay = state.overlay();
        for _ in 0..random.random_range(0..4) {
            let before = model.clone();
            assert!(overlay.entry_is_empty());
            for _ in 0..random.random_range(0..12) {
                write(&mut overlay, &mut model, &mut random);
                compare(&overlay, &model, &mut random);
            }
            if random.random_bool(0.3) {
                overlay.discard_entry();
                model = before;
            } else {
                overlay.finish_entry();
            }
            compare(&overlay, &model, &mut random);
        }
        let old = state.view();
        let old_rows = TABLES.map(|table| rows_of(&*old, table));
        let view = state.commit(overlay.into_writes(), applied_state(batch)).unwrap();
        assert_eq!(*view.applied_state(), applied_state(batch));
        for _ in 0..5 {
            compare(&*view, &model, &mut random);
        }
        for table in TABLES {
            assert_eq!(view.count(table, b"", b"").unwrap(), rows_of(&*view, table).len() as u64);
        }
        assert_eq!(old_rows, TABLES.map(|table| rows_of(&*old, table)), "a view has changed");
    }
}

#[test]
fn wrote_reports_only_the_current_entry() {
    let directory = tempfile::tempdir().unwrap();
    let state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut overlay = state.overlay();
    overlay.put(ROWS, b"a", b"1").unwrap();
    overlay.put(ROWS, b"b", b"1").unwrap();
    assert!(overlay.wrote(ROWS, b"a").unwrap() && !overlay.wrote(OTHER, b"a").unwrap());
    overlay.delete(ROWS, b"b").unwrap();
    assert!(overlay.wrote(ROWS, b"b").unwrap());
    overlay.finish_entry();
    assert!(!overlay.wrote(ROWS, b"a").unwrap());
    overlay.put(ROWS, b"a", b"2").unwrap();
    overlay.discard_entry();
    assert!(!overlay.wrote(ROWS, b"a").unwrap());
    let mut value = Vec::new();
    overlay.get(ROWS, b"a", &mut |bytes| value = bytes.to_vec()).unwrap();
    assert_eq!(value, b"1");
}

/// The digest depends on the order of the calls and on field boundaries.
#[test]
fn different_writes_have_different_digests() {
    let directory = tempfile::tempdir().unwrap();
    let state = State::open(directory.path(), &files(), &specs()).unwrap();
    let digest = |write: &dyn Fn(&mut Overlay) -> Result<(), StorageError>| {
        let mut overlay = state.overlay();
        // Earlier entries, kept or discarded, do not affect the digest.
        overlay.put(ROWS, b"before", b"").unwrap();
        overlay.finish_entry();
        overlay.put(ROWS, b"dropped", b"").unwrap();
        overlay.discard_entry();
        write(&mut overlay).unwrap();
        let digest = overlay.finish_entry();
        let mut alone = state.overlay();
        write(&mut alone).unwrap();
        assert_eq!(alone.finish_entry(), digest);
        digest
    };
    let digests = [
        digest(&|_| Ok(())),
        digest(&|overlay| overlay.put(ROWS, b"ab", b"c")),
        digest(&|overlay| overlay.put(ROWS, b"a", b"bc")),
        digest(&|overlay| overlay.put(OTHER, b"a", b"bc")),
        digest(&|overlay| overlay.delete(ROWS, b"ab")),
        digest(&|overlay| overlay.put(ROWS, b"a", b"").and_then(|()| overlay.put(ROWS, b"b", b""))),
        digest(&|overlay| overlay.put(ROWS, b"b", b"").and_then(|()| overlay.put(ROWS, b"a", b""))),
        digest(&|overlay| overlay.put(ROWS, b"a", b"").and_then(|()| overlay.delete(ROWS, b"a"))),
    ];
    for (number, digest) in digests.iter().enumerate() {
        assert!(!digests[..number].contains(digest), "{number}");
    }
}

#[test]
fn undeclared_table_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut overlay = state.overlay();
    assert_eq!(overlay.put(3, b"a", b"b"), Err(StorageError::NoTable(3)));
    assert_eq!(overlay.get(3, b"a", &mut |_| ()), Err(StorageError::NoTable(3)));
    assert_eq!(overlay.kind(3), None);
    let rejected = state.rebuild(|mut tables| {
        tables.put(ROWS, b"durable", b"")?;
        Ok(tables)
    });
    assert_eq!(rejected, Err(StorageError::NoTable(ROWS)));
}

/// Readers see either the complete new tables or the previous ones.
#[test]
fn partly_rebuilt_tables_are_not_visible() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let views = state.views();
    let mut overlay = state.overlay();
    overlay.put(INDEX, b"a", b"").unwrap();
    overlay.put(ROWS, b"a", b"").unwrap();
    state.commit(overlay.into_writes(), applied_state(1)).unwrap();

    let rebuild = |mut tables: Rebuild| {
        assert_eq!(rows_of(&tables, INDEX), []);
        for key in [b"b", b"c", b"d", b"e"] {
            tables.put(INDEX, key, b"")?;
            assert_eq!(rows_of(&*views.latest(), INDEX).len(), 1);
        }
        tables.delete(INDEX, b"c")?;
        assert_eq!(tables.delete_range(INDEX, b"d", b""), Ok(2));
        assert_eq!((tables.count(ROWS, b"", b""), tables.count(INDEX, b"", b"")), (Ok(1), Ok(1)));
        Ok::<_, StorageError>(tables)
    };
    let failed = state.rebuild(|tables| rebuild(tables).and(Err(StorageError::NoTable(9))));
    assert_eq!(failed, Err(StorageError::NoTable(9)));
    assert_eq!(rows_of(&*state.view(), INDEX), [(INDEX, b"a".to_vec(), vec![])]);
    state.rebuild(rebuild).unwrap();
    for view in [views.latest(), state.view()] {
        assert_eq!(rows_of(&*view, INDEX), [(INDEX, b"b".to_vec(), vec![])]);
        assert_eq!(*view.applied_state(), applied_state(1));
    }
    // Later commits write to the rebuilt tables.
    let mut overlay = state.overlay();
    overlay.put(INDEX, b"c", b"").unwrap();
    state.commit(overlay.into_writes(), applied_state(2)).unwrap();
    assert_eq!(views.latest().count(INDEX, b"", b""), Ok(2));
}

/// A private view has further tables and rows, and the state has none of them.
#[test]
fn private_view_changes_nothing() {
    const NEW: TableId = 13;
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut overlay = state.overlay();
    for table in [ROWS, INDEX] {
        overlay.put(table, b"old", b"value").unwrap();
    }
    let shared = state.commit(overlay.into_writes(), applied_state(1)).unwrap();
    state.persist().unwrap();

    let new = TableSpec { id: NEW, name: "new".to_owned(), kind: TableKind::Durable };
    let private = state.view().with_tables(&[specs(), vec![new]].concat());
    let mut overlay = crate::Overlay::new(private.clone());
    for table in [ROWS, INDEX, NEW] {
        overlay.delete(table, b"old").unwrap();
        overlay.put(table, b"new", b"value").unwrap();
    }
    let private = private.with_writes(&overlay.into_writes()).unwrap();
    for table in [ROWS, INDEX, NEW] {
        assert_eq!(rows_of(&*private, table), [(table, b"new".to_vec(), b"value".to_vec())]);
    }
    let empty = crate::Rebuild::empty(&private);
    assert_eq!([ROWS, INDEX, NEW].map(|it| empty.count(it, b"", b"")), [Ok(1), Ok(0), Ok(1)]);
    for table in [ROWS, INDEX] {
        assert_eq!(rows_of(&*state.view(), table), rows_of(&*shared, table));
    }
    assert_eq!(state.view().kind(NEW), None);
}

/// The undo log omits most rows of a large entry.
#[test]
fn puts_since_a_savepoint_are_all_listed() {
    let directory = tempfile::tempdir().unwrap();
    let state = State::open(directory.path(), &files(), &specs()).unwrap();
    for rows in [3, 2 * crate::limits::BULK_ROWS as u32] {
        let mut overlay = state.overlay();
        overlay.put(ROWS, b"earlier", b"").unwrap();
        overlay.finish_entry();
        let savepoint = overlay.savepoint();
        (0..rows).for_each(|row| overlay.put(ROWS, &row.to_be_bytes(), b"").unwrap());
        overlay.delete(ROWS, &0u32.to_be_bytes()).unwrap();
        overlay.finish_entry();
        let mut listed = Vec::new();
        let list = |_, key: &[u8], _: &[u8]| {
            listed.push(key.to_vec());
            Ok(())
        };
        overlay.visit_puts_since(savepoint, list).unwrap();
        let expected = (1..rows).map(|row| row.to_be_bytes().to_vec());
        assert!(std::collections::BTreeSet::from_iter(listed).into_iter().eq(expected), "{rows}");
    }
}

#[test]
#[should_panic(expected = "commit would move the applied index back from 2 to 1")]
fn commit_panics_if_the_applied_index_decreases() {
    commit_after_entry_2(AppliedState { applied: applied_state(1).applied, ..applied_state(2) });
}

#[test]
#[should_panic(expected = "commit would move the revision back from 4 to 3")]
fn commit_panics_if_the_revision_decreases() {
    commit_after_entry_2(AppliedState { revision: 3, ..applied_state(3) });
}

#[test]
#[should_panic(expected = "commit of a batch that read an older view")]
fn commit_panics_if_the_overlay_is_outdated() {
    let mut state = State::open(std::path::Path::new(""), &crate::in_memory(), &specs()).unwrap();
    let outdated = state.overlay();
    state.commit(state.overlay().into_writes(), applied_state(2)).unwrap();
    state.commit(outdated.into_writes(), applied_state(3)).unwrap();
}

fn commit_after_entry_2(next: AppliedState) {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    state.commit(state.overlay().into_writes(), applied_state(2)).unwrap();
    state.commit(state.overlay().into_writes(), next).unwrap();
}

#[test]
fn savepoint_undoes_finished_entries() {
    let state = State::open(std::path::Path::new(""), &crate::in_memory(), &specs()).unwrap();
    let value = |overlay: &Overlay, key: &[u8]| {
        let mut found = None;
        overlay.get(ROWS, key, &mut |value| found = Some(value.to_vec())).unwrap();
        found
    };
    let mut overlay = state.overlay();
    overlay.put(ROWS, b"a", b"1").unwrap();
    overlay.finish_entry();
    let outer = overlay.savepoint();
    overlay.put(ROWS, b"a", b"2").unwrap();
    let digest = overlay.finish_entry();
    assert!(overlay.entry_is_empty());
    let inner = overlay.savepoint();
    overlay.delete(ROWS, b"a").unwrap();
    overlay.finish_entry();
    overlay.put(ROWS, b"b", b"3").unwrap();

    assert!(overlay.roll_back(inner) && !overlay.roll_back(inner));
    assert_eq!((value(&overlay, b"a"), value(&overlay, b"b")), (Some(b"2".to_vec()), None));
    assert!(overlay.roll_back(outer));
    assert_eq!(value(&overlay, b"a"), Some(b"1".to_vec()));
    overlay.put(ROWS, b"a", b"2").unwrap();
    assert_eq!(overlay.finish_entry(), digest, "undone writes are not part of the digest");
}

#[test]
fn only_a_row_from_before_the_entry_counts_as_removed() {
    let directory = super::scratch();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut overlay = state.overlay();
    overlay.put(INDEX, b"committed", b"").unwrap();
    state.commit(overlay.into_writes(), applied_state(1)).unwrap();
    let mut overlay = state.overlay();
    overlay.put(INDEX, b"earlier", b"").unwrap();
    overlay.finish_entry();
    overlay.put(INDEX, b"own", b"").unwrap();
    let remove_all = |overlay: &mut Overlay| {
        ["committed", "earlier", "own", "missing"]
            .map(|key| overlay.remove(INDEX, key.as_bytes()).unwrap())
    };
    assert_eq!(remove_all(&mut overlay), [true, true, false, false]);
    assert_eq!(remove_all(&mut overlay), [false; 4]);
    overlay.finish_entry();
    assert_eq!(remove_all(&mut overlay), [false; 4]);
}

/// The result decides an entry's fuel, so it must not depend on the order of removals or on the tree's shape.
#[test]
fn removals_in_any_order_find_the_rows_that_exist() {
    let (directory, mut random) = (super::scratch(), StdRng::seed_from_u64(seed()));
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let exists = Vec::from_iter((0..2_000).map(|_| random.random_bool(0.9)));
    let mut overlay = state.overlay();
    for number in (0..exists.len()).filter(|number| exists[*number]) {
        overlay.put(INDEX, &number.to_be_bytes(), b"").unwrap();
    }
    state.commit(overlay.into_writes(), applied_state(1)).unwrap();
    let (mut overlay, mut left, mut number) = (state.overlay(), exists, 0);
    for _ in 0..3_000 {
        let step = if random.random_bool(0.95) { 1 } else { random.random_range(0..left.len()) };
        number = (number + step) % left.len();
        assert!(!overlay.remove(ROWS, &number.to_be_bytes()).unwrap(), "another table");
        let was_there = std::mem::take(&mut left[number]);
        assert_eq!(overlay.remove(INDEX, &number.to_be_bytes()).unwrap(), was_there, "{number}");
    }
}

/// Each batch overwrites and deletes the last rows, and adds more after them.
#[test]
fn large_batches_are_stored_like_small_ones() {
    let (directory, mut random) = (super::scratch(), StdRng::seed_from_u64(seed()));
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut model = Model::new();
    for index in 1..6 {
        let mut overlay = state.overlay();
        for number in (index * 1_500..).take(crate::limits::BULK_ROWS) {
            let key = u64::to_be_bytes(number).to_vec();
            let value = vec![random.random(); random.random_range(0..700)];
            if random.random_bool(0.8) {
                overlay.put(ROWS, &key, &value).unwrap();
                model.insert((ROWS, key), value);
            } else {
                overlay.delete(ROWS, &key).unwrap();
                model.remove(&(ROWS, key));
            }
        }
        let view = state.commit(overlay.into_writes(), applied_state(index)).unwrap();
        let expected =
            model.iter().map(|((table, key), value)| (*table, key.clone(), value.clone()));
        assert!(rows_of(&*view, ROWS).into_iter().eq(expected));
        let bytes: usize = model.iter().map(|((_, key), value)| key.len() + value.len()).sum();
        assert_eq!(state.flushed.contents.totals.bytes, bytes as u64);
    }
}

/// The undo log omits most insertions of such entries.
#[test]
fn large_entries_are_rolled_back() {
    let (directory, mut random) = (super::scratch(), StdRng::seed_from_u64(seed()));
    let state = State::open(directory.path(), &files(), &specs()).unwrap();
    let (mut overlay, large) = (state.overlay(), 2 * crate::limits::BULK_ROWS);
    let mut write = |overlay: &mut Overlay, rows| {
        for _ in 0..rows {
            let key = random.random_range(0..3 * large).to_be_bytes();
            if random.random_bool(0.8) {
                overlay.put(ROWS, &key, &[random.random()]).unwrap()
            } else {
                overlay.delete(ROWS, &key).unwrap()
            }
        }
    };
    write(&mut overlay, large);
    overlay.finish_entry();
    let mut before = Vec::new();
    for rows in [large, 10, large, large, 10] {
        before.push((overlay.savepoint(), rows_of(&overlay, ROWS)));
        write(&mut overlay, large);
        overlay.discard_entry();
        write(&mut overlay, rows);
        overlay.finish_entry();
    }
    for (savepoint, rows) in [4, 2, 1, 0].map(|entry| &before[entry]) {
        assert!(overlay.roll_back(*savepoint));
        assert!(rows_of(&overlay, ROWS) == *rows, "{savepoint:?}");
    }
}
