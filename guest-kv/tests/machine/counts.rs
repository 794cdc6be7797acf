//! Counts and pages at past revisions: their results, and their cost in rows read.

use std::collections::BTreeMap;

use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Paged, RangeStreamStep, Request};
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

/// Like `get`, for a host that has this bookmark, or none if it is empty. The page's own bookmark replaces it.
fn get_page(store: &Store, range: RangeRequest, bookmark: &mut Vec<u8>) -> (RangeResponse, u64) {
    let mut request = Request { kind: Some(etcd(|r| r.range = Some(range))) }.encode_to_vec();
    request.extend(Paged { bookmark: Some(bookmark.clone().into()) }.encode_to_vec());
    let before = store.tables.reads();
    let (answered, body) = store.query_bytes(&request).expect("a response");
    if let Some(next) = answered.next {
        *bookmark = next;
    }
    (RangeResponse::decode(&body[..]).expect("a RangeResponse"), store.tables.reads() - before)
}

/// Changes a store that was filled with this many keys.
type Burst = fn(&mut Store, usize);

const BURSTS: [(&str, Burst); 4] = [
    ("creations elsewhere", |store, keys| {
        (0..keys).for_each(|number| store.put(&format!("/other/{number}"), "new"));
    }),
    ("creations in between", |store, keys| {
        (0..keys).for_each(|number| store.put(&key(2 * number + 1), "new"));
    }),
    ("deletion of all", |store, keys| store.delete_range(&key(0), &key(2 * keys))),
    ("replacement of all", |store, keys| {
        store.delete_range(&key(0), &key(2 * keys));
        (0..keys).for_each(|number| store.put(&key(2 * number + number % 2), "new"));
    }),
];

/// The host knows no count at the list's revision, and `members` serve the pages in turn, each with its own
/// bookmark. Without bookmarks, this would read at least 120 rows per key.
#[test]
fn paging_is_linear_after_any_number_of_changes() {
    const KEYS: usize = 12_000;
    for (name, burst) in BURSTS {
        let mut store = filled(KEYS);
        let at = revision(&store);
        burst(&mut store, KEYS);
        end_batch(&mut store);
        for (members, most_per_key) in [(1, 10), (3, 30)] {
            let (mut bookmarks, mut reads) = (vec![Vec::new(); members], 0);
            let mut start = "/pods/".to_owned();
            for (turn, listed) in (0..KEYS).step_by(PAGE_KEYS).enumerate() {
                let (range_end, limit) = ("/pods0".into(), PAGE_KEYS as i64);
                let range = RangeRequest { key: start.into(), range_end, limit, ..all_at(at) };
                let (page, cost) = get_page(&store, range, &mut bookmarks[turn % members]);
                assert_eq!(page.count as usize, KEYS - listed, "{name}");
                let expected = Vec::from_iter((listed..listed + PAGE_KEYS).map(|it| key(2 * it)));
                assert!(page.kvs.iter().map(|kv| &kv.key).eq(&expected), "{name}");
                start = format!("{}\0", expected[PAGE_KEYS - 1]);
                reads += cost as usize;
            }
            let per_key = reads / KEYS;
            assert!(per_key < most_per_key, "{name}, {members} members: {per_key} rows per key");
        }
    }
}

/// The bookmark may be that of an earlier page, of a later one, or of another list.
#[test]
fn page_is_the_same_with_any_bookmark() {
    let seed = number("INSTAR_SEED", rand::random());
    println!("INSTAR_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut store = filled(300);
    let revisions = [(); 3].map(|()| {
        (0..150).for_each(|_| random_txn(&mut store, &mut rng));
        revision(&store)
    });
    let mut bookmark = Vec::new();
    for _ in 0..100 {
        let range_end = if rng.random() { "\0".to_owned() } else { key(500) };
        let list = RangeRequest {
            range_end: range_end.into(),
            keys_only: rng.random(),
            count_only: rng.random_bool(0.1),
            min_mod_revision: if rng.random_bool(0.1) { 200 } else { 0 },
            ..all_at(revisions[rng.random_range(0..3)])
        };
        for _ in 0..5 {
            let (key, limit) = (key(rng.random_range(0..600)).into(), rng.random_range(1..40));
            let range = RangeRequest { key, limit, ..list.clone() };
            let (page, _) = get_page(&store, range.clone(), &mut bookmark);
            assert_eq!(page, get(&store, range.clone()).0, "{range:?}");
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
