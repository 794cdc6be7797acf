//! Counts and pages at past revisions: their results, and their cost in rows read.

use std::collections::BTreeMap;

use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::instar::kv::RangeStreamStep;
use proto::instar::kv::request::Kind;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::number;
use crate::store::{Store, all_at, delete_range, etcd, op, put};

const PAGE_KEYS: usize = 50;

fn key(number: usize) -> String {
    format!("/pods/{number:06}")
}

fn revision(store: &Store) -> i64 {
    store.query(etcd(|r| r.range = Some(single_key()))).expect("a response").0.revision as i64
}

fn single_key() -> RangeRequest {
    RangeRequest { key: "a".into(), ..Default::default() }
}

fn end_batch(store: &mut Store) -> i64 {
    let revision = revision(store);
    store.tables.end_batch(revision as u64);
    revision
}

/// Returns the response, and the number of rows that it took to read.
fn get(store: &Store, range: RangeRequest) -> (RangeResponse, u64) {
    let before = store.tables.reads();
    let (_, body) = store.query(etcd(|r| r.range = Some(range))).expect("a response");
    (RangeResponse::decode(&body[..]).expect("a RangeResponse"), store.tables.reads() - before)
}

/// A store with the even keys below `2 * keys`.
fn filled(keys: usize) -> Store {
    let mut store = Store::default();
    (0..keys).for_each(|number| store.put(&key(2 * number), "value"));
    store
}

/// Creates and deletes keys in one revision, some of them more than once.
fn random_txn(store: &mut Store, rng: &mut StdRng) {
    let first = rng.random_range(0..600);
    let (one, other) = (key(first), key(first + rng.random_range(1..4)));
    let value = "v".repeat(if rng.random_bool(0.05) { 30_000 } else { 3 });
    let write = |key| op(Op::RequestPut(put(key, &value)));
    let delete = |key, end| op(Op::RequestDeleteRange(delete_range(key, end)));
    let operations = match rng.random_range(0..5) {
        0 => vec![delete(&one, &other)],
        // An unbounded delete may overlap a put of the same transaction.
        1 => vec![write("z"), delete("y", "\0"), write(&one)],
        2 => vec![delete("y", "\0"), write("z")],
        _ => vec![write(&one), write(&other)],
    };
    assert!(store.txn(operations).response.is_ok());
}

/// With batches of 1 the host knows every count, with 7 a slightly later one, with 150 one that is
/// often too far away to use, and with 1,000 none.
#[test]
fn count_is_the_same_whatever_the_host_knows() {
    let seed = number("INSTAR_SEED", rand::random());
    println!("INSTAR_SEED={seed}");
    for batch_entries in [1, 7, 150, 1_000] {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut store = filled(300);
        let mut expected = BTreeMap::new();
        for entry in 1..=300 {
            random_txn(&mut store, &mut rng);
            if entry % batch_entries == 0 {
                end_batch(&mut store);
            }
            let end = if rng.random() { "\0".to_owned() } else { key(rng.random_range(300..600)) };
            let (key, range_end) = (key(rng.random_range(0..100)).into(), end.into());
            let range =
                RangeRequest { key, range_end, keys_only: true, ..all_at(revision(&store)) };
            let keys = get(&store, range.clone()).0.kvs;
            expected.insert(range.revision, (range, keys));
        }
        store.compact(expected.keys().nth(20).copied().expect("a revision"));
        store.finish_compaction();
        for (range, keys) in expected.into_values().skip(20) {
            let context = format!("batches of {batch_entries}: {range:?}");
            let (counted, _) = get(&store, RangeRequest { count_only: true, ..range.clone() });
            assert_eq!(counted.count as usize, keys.len(), "{context}");
            let (page, _) = get(&store, RangeRequest { limit: 10, ..range });
            assert_eq!(
                (page.count as usize, &page.kvs[..]),
                (keys.len(), &keys[..10]),
                "{context}"
            );
        }
    }
}

/// Creates, deletes and updates keys all over the range, in one batch.
fn churn(store: &mut Store, keys: usize, round: usize) {
    for step in 0..20 {
        let number = (round * 20 + step) * 7_919 % keys * 2;
        store.put(&key(number + 1), "new");
        store.delete_range(&key(number), "");
        store.put(&key((number + 14) % (2 * keys)), "updated");
    }
    end_batch(store);
}

/// Lists `keys` keys in pages while they change, and returns the rows read per key.
fn paging_cost(keys: usize, is_inside_batch: bool) -> f64 {
    let mut store = filled(keys);
    let at = if is_inside_batch { revision(&store) } else { end_batch(&mut store) };
    let (mut listed, mut reads) = (0, 0);
    while listed < keys {
        churn(&mut store, keys, listed / PAGE_KEYS);
        let (key, limit) = (key(2 * listed).into(), PAGE_KEYS as i64);
        let (page, cost) = get(&store, RangeRequest { key, limit, ..all_at(at) });
        assert_eq!(page.count as usize, keys - listed);
        let expected = (listed..listed + PAGE_KEYS).map(|number| self::key(2 * number));
        assert!(page.kvs.iter().map(|kv| &kv.key).eq(&expected.collect::<Vec<_>>()));
        (listed, reads) = (listed + PAGE_KEYS, reads + cost);
    }
    reads as f64 / keys as f64
}

/// Counting the rest of the range for every page would read 40 rows per key of the larger store.
#[test]
fn paging_is_linear_while_keys_come_and_go() {
    for keys in [1_000, 4_000] {
        for is_inside_batch in [false, true] {
            let cost = paging_cost(keys, is_inside_batch);
            assert!(cost < 6.0, "{cost} rows per key of {keys}; inside a batch: {is_inside_batch}");
        }
    }
}

/// Kubernetes learns the revision from a range with a limit of 1, or from a count.
#[test]
fn revision_probe_reads_a_few_rows() {
    let mut store = filled(2_000);
    let past = end_batch(&mut store);
    (0..50).for_each(|round| churn(&mut store, 2_000, round));
    for revision in [0, past] {
        let (first, reads) = get(&store, RangeRequest { limit: 1, ..all_at(revision) });
        assert!(reads < 50, "{reads} rows for one key at revision {revision}");
        let (counted, reads) = get(&store, RangeRequest { count_only: true, ..all_at(revision) });
        assert!(reads < 5, "{reads} rows for a count at revision {revision}");
        assert_eq!(first.count, counted.count);
    }
}

#[test]
fn past_range_does_not_read_the_whole_history_of_hot_keys() {
    const KEYS: usize = 30;
    let mut store = Store::default();
    let mut revisions = Vec::new();
    for round in 0..200 {
        (0..KEYS).for_each(|number| store.put(&key(number), &round.to_string()));
        revisions.push(end_batch(&mut store));
    }
    for round in [0, 14, 15, 16, 100, 198] {
        let range = Some(all_at(revisions[round]));
        let step = RangeStreamStep { range, target_bytes: 1 << 20, ..Default::default() };
        let before = store.tables.reads();
        let (mut reply, mut values) = (store.query(Kind::RangeStreamStep(step)), Vec::new());
        loop {
            let (answered, body) = reply.expect("a response");
            let kvs = RangeResponse::decode(&body[..]).expect("a RangeResponse").kvs;
            values.extend(kvs.into_iter().map(|kv| kv.value));
            let Some(next) = answered.next else { break };
            reply = store.query_bytes(&next);
        }
        let reads = store.tables.reads() - before;
        assert_eq!(values, vec![round.to_string(); KEYS]);
        assert!(reads < 25 * KEYS as u64, "{reads} rows in round {round}");
    }
}

/// Kubernetes names the revision of a list's first page in each later one.
#[test]
fn recent_range_does_not_read_the_history_of_deleted_keys() {
    const KEYS: usize = 6_000;
    let seed = rand::random();
    let mut random = StdRng::seed_from_u64(seed);
    let mut store = Store::default();
    (0..KEYS).for_each(|number| store.put(&key(number), "old"));
    store.delete_range(&key(0), &key(KEYS));
    let mut live = BTreeMap::new();
    let mut states = Vec::new();
    for round in 0..40 {
        // Few names, so that keys are also updated, and created again after their deletion.
        let name = key(random.random_range(0..12) * KEYS / 12);
        if live.contains_key(&name) && random.random() {
            store.delete_range(&name, "");
            live.remove(&name);
        } else {
            store.put(&name, &round.to_string());
            live.insert(name, round.to_string());
        }
        states.push((end_batch(&mut store), live.clone()));
    }
    for (revision, expected) in states {
        for limit in [0, 3] {
            let (response, reads) = get(&store, RangeRequest { limit, ..all_at(revision) });
            let found = response.kvs.iter().map(|kv| (&kv.key[..], &kv.value[..]));
            let wanted = expected.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes()));
            let wanted = wanted.take(if limit == 0 { usize::MAX } else { limit as usize });
            assert!(found.eq(wanted), "seed {seed}, revision {revision}: {response:?}");
            assert_eq!(response.count, expected.len() as i64, "seed {seed}");
            assert!(reads < KEYS as u64 / 3, "seed {seed}: {reads} rows at revision {revision}");
        }
    }
}
