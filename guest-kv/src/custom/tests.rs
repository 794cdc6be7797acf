//! Tests of an author's own tables.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::tables::{CURRENT, KEY, Table, scan_all};
use crate::testing::TestStore;

const TOTALS: Table = 1000;
const VERSIONS: Table = 1001;
const BYTES: &[u8] = b"bytes";

struct Plain;

impl Rules for Plain {
    const VERSION: &str = "0";
}

/// Keeps the total size of all values. From schema 2 on, it also keeps each key's version.
struct Counting<const SCHEMA: u32>;

fn total(tables: &impl Tables) -> i64 {
    tables.get(TOTALS, BYTES, |row| i64::from_be_bytes(row.try_into().unwrap())).unwrap_or(0)
}

fn add(tables: &mut impl Tables, bytes: i64) {
    tables.put(TOTALS, BYTES, &(total(tables) + bytes).to_be_bytes());
}

impl<const SCHEMA: u32> Rules for Counting<SCHEMA> {
    const VERSION: &str = "1";
    const SCHEMA: u32 = SCHEMA;
    const TABLES: &[OwnTable] = &[
        OwnTable { table: TOTALS, name: "totals" },
        OwnTable { table: VERSIONS, name: "versions" },
    ];

    fn migrate(tables: &mut impl Tables, from: u32, cursor: &[u8]) -> Result<Progress, String> {
        Ok(migrate_keys(tables, cursor, |tables, pair| {
            if from == 0 {
                add(tables, pair.value.len() as i64);
            }
            if SCHEMA == 2 {
                tables.put(VERSIONS, pair.key, &pair.version.to_be_bytes());
            }
        }))
    }

    fn on_change(tables: &mut impl Tables, change: &Change<'_>) {
        let bytes = |pair: Option<KeyValue<'_>>| pair.map_or(0, |it| it.value.len() as i64);
        add(tables, bytes(change.after) - bytes(change.before));
        match change.after {
            _ if change.schema < 2 => {}
            Some(pair) => tables.put(VERSIONS, pair.key, &pair.version.to_be_bytes()),
            None => tables.delete(VERSIONS, change.key),
        }
    }

    fn check(tables: &impl Tables, _: &[u8]) -> Result<Progress, String> {
        let (mut bytes, mut versions) = (0, Vec::new());
        let _ = scan_all(tables, crate::tables::CURRENT, &[], &[], 100, &mut |key, entry| {
            let entry = index::Entry::parse(entry);
            bytes += range::row(tables, &entry, |row| KeyValue::expect(row).value.len() as i64);
            versions.push(tables.get(VERSIONS, key, |row| row == entry.version().to_be_bytes()));
            std::ops::ControlFlow::Continue(())
        });
        let has_versions = versions.iter().all(|it| *it == Some(true))
            && tables.count(VERSIONS, &[], &[]) == versions.len() as u64;
        match migrated_schema(tables) {
            1.. if bytes != total(tables) => {
                Err(format!("{bytes} bytes, and {} counted", total(tables)))
            }
            2 if !has_versions => Err("a version is wrong".to_owned()),
            _ => Ok(Progress::Done),
        }
    }
}

fn write_some<R: Rules>(store: &mut TestStore<R>, random: &mut StdRng, count: usize) {
    for _ in 0..count {
        let key = format!("/{}", random.random_range(0..3_000));
        match random.random_range(0..4) {
            0 => store.delete(key).unwrap(),
            length => store.put(key, "v".repeat(length)).unwrap(),
        }
    }
}

/// Returns the number of steps.
fn migrate_between_writes<R: Rules>(store: &mut TestStore<R>, random: &mut StdRng) -> usize {
    write_some(store, random, 200);
    let mut steps = 1;
    while !store.migrate_step().unwrap() {
        write_some(store, random, 200);
        steps += 1;
    }
    write_some(store, random, 200);
    store.check().unwrap();
    steps
}

#[test]
fn each_key_is_counted_once_whenever_it_is_written() {
    let seed = rand::random();
    println!("seed {seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    let mut store = TestStore::<Plain>::default();
    write_some(&mut store, random, 4_000);
    let mut store = store.switch_to::<Counting<1>>();
    assert!(migrate_between_writes(&mut store, random) > 2);
    assert_eq!((migrated_schema(store.tables()), store.tables().count(VERSIONS, &[], &[])), (1, 0));
    let mut store = store.switch_to::<Counting<2>>();
    assert!(migrate_between_writes(&mut store, random) > 2);
    assert_eq!(migrated_schema(store.tables()), 2);
    assert!(store.switch_to::<Counting<1>>().migrate().is_err());
}

#[test]
fn step_of_a_migration_is_bounded_in_bytes() {
    let mut store = TestStore::<Counting<1>>::default();
    (0..4).for_each(|key| store.put([b'a' + key], vec![0; 600 << 10]).unwrap());
    assert_eq!(store.migrate_step(), Ok(false));
    assert_eq!(total(store.tables()), 2 * (600 << 10));
}

#[test]
#[should_panic(expected = "before its migration")]
fn write_to_a_locked_table_fails_a_test() {
    struct Early;
    impl Rules for Early {
        const VERSION: &str = "1";
        const SCHEMA: u32 = 1;
        const TABLES: &[OwnTable] = &[OwnTable { table: TOTALS, name: "totals" }];

        fn apply(tables: &mut impl Tables, entry: Entry<'_>) -> Outcome {
            add(tables, 1);
            apply_checked::<Self>(tables, entry)
        }
    }
    drop(TestStore::<Early>::default().put("a", "b"));
}

/// A restore with `--bump-revision` and a repair write such a row.
#[test]
fn check_accepts_a_row_that_only_records_a_revision() {
    let mut tables = crate::memory::MemoryTables::default();
    tables.put(crate::tables::KEY, &crate::mvcc::revision::Revision { main: 9, sub: 0 }.key(), b"");
    assert_eq!(crate::rebuild(&mut tables, &[]), Progress::Done);
    let mut cursor = Vec::new();
    while let Progress::More(next) = crate::check(&tables, &cursor).unwrap() {
        cursor = next;
    }
}

#[test]
fn test_store_has_the_features_of_a_host() {
    struct Compact;
    impl Rules for Compact {
        const VERSION: &str = "0";
        const COMPACT_OUTCOMES: bool = true;

        fn check_put(store: &Store<'_, impl Tables>, _: &Put<'_>) -> Result<(), Rejection> {
            assert!(store.tables().has_compact_outcomes());
            Ok(())
        }
    }
    let mut store = TestStore::<Compact>::default();
    (0..3).for_each(|_| store.put("key", "value").unwrap());
    assert_eq!(store.tables().count_at(CURRENT, b"", b"", 2).map(|it| it.rows), Some(1));
    assert!(store.tables().checksum(KEY, b"", b"", 1, u32::MAX).unwrap().next.is_some());
    store.compact().unwrap();
    assert_eq!((store.tables().count(KEY, b"", b""), store.check()), (1, Ok(())));
    let mut versions = Vec::new();
    for_each_key(store.tables(), |pair| versions.push(pair.version));
    assert_eq!(versions, [3]);
    // A range request for the key.
    let response = store.query(b"\x0a\x07\x1a\x05\x0a\x03key").unwrap();
    assert!(response.escape_ascii().to_string().contains("value"));
}
