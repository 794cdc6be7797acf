//! Derived tables against an ordered map.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{DerivedTable, KeySetBuilder, RowSet, RowSetBuilder};
use crate::limits;
use crate::tables::PastCount;
use crate::tests::seed;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Short keys of few letters, so that many are prefixes of others.
fn key(random: &mut StdRng) -> Vec<u8> {
    (0..random.random_range(0..8)).map(|_| [0, 1, 2, 255][random.random_range(0..4)]).collect()
}

fn range<'a>(model: &'a Model, start: &[u8], end: &[u8]) -> Vec<(&'a [u8], &'a [u8])> {
    let rows = model.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
    rows.filter(|(key, _)| start <= *key && (end.is_empty() || *key < end)).collect()
}

fn compare(set: &RowSet, model: &Model, random: &mut StdRng) {
    set.assert_valid(None);
    let bytes: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(set.bytes(), bytes as u64);
    for round in 0..10 {
        let (start, end) = if round == 0 { Default::default() } else { (key(random), key(random)) };
        assert_eq!(set.get(&start, <[u8]>::to_vec).as_ref(), model.get(&start));
        let mut expected = range(model, &start, &end);
        assert_eq!(set.count(&start, &end), expected.len() as u64);
        let reverse = random.random();
        if reverse {
            expected.reverse();
        }
        let limit = if random.random() { usize::MAX } else { random.random_range(1..100) };
        let mut seen = 0;
        set.scan(&start, &end, reverse, &mut |key, value| {
            assert_eq!((key, value), expected[seen]);
            seen += 1;
            if seen == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        assert_eq!(seen, expected.len().min(limit));
    }
}

fn pack_some(set: &mut RowSet, random: &mut StdRng) {
    let (one, other) = (key(random), key(random));
    set.pack((&one).min(&other), (&one).max(&other));
}

#[test]
fn key_set_has_each_key_once_and_in_order() {
    let mut random = StdRng::seed_from_u64(seed());
    let keys = Vec::from_iter((0..20_000).map(|_| key(&mut random).repeat(10)));
    let mut builder = KeySetBuilder::default();
    keys.iter().for_each(|key| builder.insert(key));
    let (set, model) = (builder.finish(), std::collections::BTreeSet::from_iter(keys));
    assert_eq!(set.count(), model.len());
    for start in [Vec::new(), key(&mut random).repeat(10), key(&mut random)] {
        assert_eq!(set.contains(&start), model.contains(&start));
        assert!(set.keys_from(&start).eq(model.range(start.clone()..).cloned()));
    }
}

/// Builds a set from the rows of `old`, and changes that turn it into `new`.
fn built(old: &Model, new: &Model, random: &mut StdRng) -> RowSet {
    let changed = || old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
    let superseded = changed().map(|key| (&key[..], Some(&b"superseded"[..])));
    let last = changed().map(|key| (&key[..], new.get(key).map(Vec::as_slice)));
    let (builder, rows) = (
        RowSetBuilder::new(superseded.chain(last).collect(), random.random()),
        range(old, b"", b""),
    );
    let runs = rows.chunks(random.random_range(1..500)).map(|rows| builder.run(rows));
    let runs = runs.collect::<Option<_>>().expect("the keys ascend");
    builder.finish(runs).expect("the keys ascend")
}

#[test]
fn rows_match_a_map_while_it_grows_and_shrinks() {
    let mut random = StdRng::seed_from_u64(seed());
    let (mut set, mut model) = (RowSet::default(), Model::new());
    for round in 0..60 {
        let (old_set, old_model) = (set.clone(), model.clone());
        let share_of_puts = if round % 30 < 20 { 0.9 } else { 0.1 };
        for _ in 0..1_000 {
            let key = key(&mut random);
            if random.random_bool(share_of_puts) {
                let longest = if random.random_bool(0.005) { 10_000 } else { 40 };
                let value = vec![random.random(); random.random_range(0..longest)];
                assert_eq!(set.put(&key, &value), model.insert(key, value).is_none());
            } else {
                let next = model.range(key.clone()..).next().map(|(key, _)| key.clone());
                let key = next.filter(|_| random.random_bool(0.9)).unwrap_or(key);
                assert_eq!(set.delete(&key), model.remove(&key).is_some());
            }
        }
        compare(&set, &model, &mut random);
        compare(&old_set, &old_model, &mut random);
        pack_some(&mut set, &mut random);
        if random.random_bool(0.2) {
            set = built(&old_model, &model, &mut random);
            compare(&set, &model, &mut random);
        }
    }
    while let Some((key, _)) = model.pop_last() {
        assert!(set.delete(&key));
    }
    compare(&set, &model, &mut random);
}

/// Most keys share a prefix of about 1 KB, so branches have long separators, short ones, or both.
#[test]
fn rows_with_long_keys_match_a_map() {
    let mut random = StdRng::seed_from_u64(seed());
    let (mut set, mut model) = (RowSet::default(), Model::new());
    for share_of_puts in [1.0, 0.8, 0.5, 0.0, 0.9, 0.0, 0.0] {
        let (old_set, old_model) = (set.clone(), model.clone());
        for _ in 0..500 {
            let prefix = vec![1; [0, 1_020, 1_024][random.random_range(0..3)]];
            let key = [prefix, key(&mut random)].concat();
            if random.random_bool(share_of_puts) {
                assert_eq!(set.put(&key, b"row"), model.insert(key, b"row".to_vec()).is_none());
            } else if let Some((next, _)) = model.range(key..).next() {
                let next = next.clone();
                assert_eq!(set.delete(&next), model.remove(&next).is_some());
            }
        }
        assert!(model.keys().all(|key| set.get(key, |_| ()).is_some()));
        compare(&set, &model, &mut random);
        compare(&old_set, &old_model, &mut random);
        compare(&built(&old_model, &model, &mut random), &model, &mut random);
    }
}

/// Each batch fills or empties a range, and changes scattered keys. Single changes in between
/// rely on the shape of the tree.
#[test]
fn large_batches_match_a_map() {
    let mut random = StdRng::seed_from_u64(seed());
    let (mut table, mut model) = (DerivedTable::new(RowSet::default(), 0), Model::new());
    for revision in 0..20 {
        let (old_set, old_model) = (table.rows.clone(), model.clone());
        let (start, end) = if revision % 7 == 6 {
            Default::default()
        } else {
            (key(&mut random), key(&mut random))
        };
        let emptied = range(&old_model, &start, &end).into_iter();
        let mut writes: BTreeMap<_, _> = emptied.map(|(key, _)| (key.to_vec(), None)).collect();
        let share_of_puts = [0.9, 0.5, 0.0][random.random_range(0..3)];
        while writes.len() < limits::BULK_ROWS {
            let longest = if random.random_bool(0.005) { 10_000 } else { 40 };
            let value = vec![random.random(); random.random_range(0..longest)];
            writes.insert(key(&mut random), random.random_bool(share_of_puts).then_some(value));
        }
        let rows = writes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()));
        table.write(rows, revision, revision + 1);
        for (key, value) in writes {
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
        }
        compare(&table.rows, &model, &mut random);
        compare(&old_set, &old_model, &mut random);
        let rows = range(&old_model, &start, &end).len() as u64;
        assert_eq!(table.count_at(&start, &end, revision), PastCount { revision, rows });
        pack_some(&mut table.rows, &mut random);
        for _ in 0..200 {
            let (put, deleted) = (key(&mut random), key(&mut random));
            assert_eq!(table.rows.put(&put, b""), model.insert(put, Vec::new()).is_none());
            assert_eq!(table.rows.delete(&deleted), model.remove(&deleted).is_some());
        }
    }
}

#[test]
fn builder_rejects_keys_that_do_not_ascend() {
    let built = |slices: &[&'static str]| {
        let builder = RowSetBuilder::new(Vec::new(), false);
        let runs = slices.iter().map(|keys| {
            let rows: Vec<_> = keys.as_bytes().chunks(1).map(|key| (key, &b""[..])).collect();
            builder.run(&rows)
        });
        let runs = runs.collect::<Option<_>>()?;
        Some(builder.finish(runs)?.count(b"", b""))
    };
    assert_eq!(built(&["ab", "c"]), Some(3));
    assert_eq!(built(&["ba"]), None);
    assert_eq!(built(&["ab", "b"]), None);
}

#[test]
fn past_counts_are_exact_at_the_end_of_every_batch() {
    let mut random = StdRng::seed_from_u64(seed());
    let mut table = DerivedTable::new(RowSet::default(), 0);
    // The rows at each revision, and whether a batch ended there.
    let mut past = vec![(Model::new(), true)];
    for _ in 0..100 {
        let before = past.len() as u64 - 1;
        let mut writes = BTreeMap::new();
        for left in (0..random.random_range(1..4)).rev() {
            let (mut model, mut key) = (past[past.len() - 1].0.clone(), key(&mut random));
            key.truncate(2);
            let value = random.random_bool(0.6).then_some(&b"value"[..]);
            match value {
                Some(value) => model.insert(key.clone(), value.to_vec()),
                None => model.remove(&key),
            };
            writes.insert(key, value);
            past.push((model, left == 0));
        }
        let writes = writes.iter().map(|(key, value)| (key.as_slice(), *value));
        table.write(writes, before, past.len() as u64 - 1);
    }
    for (revision, (model, _)) in past.iter().enumerate().filter(|(_, (_, is_end))| *is_end) {
        let (start, end) = (key(&mut random), key(&mut random));
        let rows = range(model, &start, &end).len() as u64;
        let revision = revision as u64;
        assert_eq!(table.count_at(&start, &end, revision), PastCount { revision, rows });
    }
    for revision in 0..past.len() as u64 {
        let count = table.count_at(b"", b"", revision);
        assert!((revision..revision + 3).contains(&count.revision));
        assert_eq!(count.rows, past[count.revision as usize].0.len() as u64, "at {revision}");
    }
}

#[test]
fn count_inside_a_batch_is_unknown_even_if_the_batch_changed_no_key() {
    let mut table = DerivedTable::new(RowSet::default(), 0);
    // The key was put at revision 1, and deleted at revision 2.
    table.write([(&b"key"[..], None)].into_iter(), 0, 2);
    assert_eq!(table.count_at(b"", b"", 1), PastCount { revision: 2, rows: 0 });
}

#[test]
fn past_counts_reach_back_as_far_as_the_limit_allows() {
    let mut table = DerivedTable::new(RowSet::default(), 0);
    for revision in 1..=10 {
        let key = vec![revision as u8; limits::RECENT_KEY_BYTES / 4];
        table.write([(&key[..], Some(&b""[..]))].into_iter(), revision - 1, revision);
    }
    assert_eq!(table.count_at(b"", b"", 1), PastCount { revision: 7, rows: 7 });
}
