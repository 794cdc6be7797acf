//! Pins what the main requests cost the built-in state machine and the storage. Unlike times, these counts are
//! the same on a busy host, so a change that makes a request dearer fails here and not only in a release's
//! benchmark. Update a pinned row if a change is meant to move it.

use std::collections::BTreeMap;

use instar_config::Environment;
use instar_runtime::Entry;
use instar_storage::testing::disk::Disk;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::request::Kind;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use crate::testing::fake_log::Log;
use crate::testing::{Replica, machines};
use crate::{Applier, internal_request};

const KEYS: usize = 5_000;
/// Keys whose values are stored in blocks, and are too many for a list to read through the cache.
const LARGE_KEYS: usize = 500;
const LARGE_VALUE_BYTES: usize = 4_000;
const PAGE_BYTES: u64 = 4 << 10;
/// The versions of the compiler and of libraries move the counts by a few per cent.
const TOLERANCE: f64 = 1.1;

/// What each request costs as the first after a restart, when nothing is cached: fuel, which includes the
/// price of every row that it reads; the bytes of the rows that it writes; allocations; reads of the state
/// file; and the pages that those read.
const REQUESTS: [(&str, [u64; 5]); 9] = [
    ("create", [27_024, 384, 59, 0, 0]),
    ("update", [34_094, 439, 62, 0, 0]),
    ("guarded update", [42_899, 439, 64, 0, 0]),
    ("delete of 100 keys", [2_469_208, 17_423, 336, 0, 0]),
    ("get", [12_524, 0, 58, 2, 2]),
    ("page", [3_869_197, 0, 187, 42, 42]),
    ("page at an earlier revision", [4_643_953, 0, 283, 44, 44]),
    ("page of large values", [3_224_982, 0, 232, 774, 1_519]),
    ("count", [3_010_204, 0, 33, 0, 0]),
];

/// The pages that storing all keys and a checkpoint write to the state file, and the syncs of that file.
const STORING: [u64; 2] = [960, 8];

fn is_near(measured: &[u64], pinned: &[u64]) -> bool {
    let is_within = |one: u64, other: u64| one as f64 <= other as f64 * TOLERANCE;
    measured
        .iter()
        .zip(pinned)
        .all(|(one, other)| is_within(*one, *other) && is_within(*other, *one))
}

fn key(number: usize) -> String {
    format!("/registry/pods/{number:06}")
}

fn writes() -> [(&'static str, InternalRaftRequest); 4] {
    let put = |number| pb::PutRequest {
        key: key(number).into(),
        value: vec![7; 256].into(),
        ..Default::default()
    };
    let exists = pb::Compare {
        key: key(3_000).into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Default::default()
    };
    let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put(3_000))) }];
    let txn = Some(pb::TxnRequest { compare: vec![exists], success, failure: Vec::new() });
    let (first, end) = (key(3_000).into(), key(3_100).into());
    let delete_range = Some(pb::DeleteRangeRequest { key: first, range_end: end, prev_kv: false });
    [
        ("create", InternalRaftRequest { put: Some(put(KEYS)), ..Default::default() }),
        ("update", InternalRaftRequest { put: Some(put(3_000)), ..Default::default() }),
        ("guarded update", InternalRaftRequest { txn, ..Default::default() }),
        ("delete of 100 keys", InternalRaftRequest { delete_range, ..Default::default() }),
    ]
}

fn reads(revision: i64) -> [(&'static str, pb::RangeRequest); 5] {
    let all =
        pb::RangeRequest { key: key(0).into(), range_end: key(KEYS).into(), ..Default::default() };
    [
        ("get", pb::RangeRequest { key: key(3_000).into(), ..Default::default() }),
        ("page", pb::RangeRequest { limit: 500, ..all.clone() }),
        (
            "page at an earlier revision",
            pb::RangeRequest { limit: 500, revision: revision - 1, ..all.clone() },
        ),
        (
            "page of large values",
            pb::RangeRequest { key: "/large/".into(), range_end: "/large0".into(), ..all.clone() },
        ),
        ("count", pb::RangeRequest { count_only: true, ..all }),
    ]
}

/// A replica on a disk that counts its operations, after it has stored all keys.
fn filled() -> (Replica, Disk) {
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    for keys in Vec::from_iter((0..KEYS).map(key)).chunks(100) {
        log.put_all(keys, &"v".repeat(256), 0);
    }
    let mut random = StdRng::seed_from_u64(1);
    for number in 0..LARGE_KEYS {
        let value = Alphanumeric.sample_string(&mut random, LARGE_VALUE_BYTES);
        log.put(&format!("/large/{}", number * 7 % LARGE_KEYS), &value);
    }
    // The first page passes over these keys' history.
    log.delete(&key(0), &key(2_000));
    let last = log.put("/other", "");
    let disk = Disk::default();
    let mut replica = Replica::with_files(1, machines(), disk.opener());
    disk.take_counts();
    replica.apply_to(&log, last);
    // A restart would otherwise read every row, in order to rebuild the index.
    replica.applier().state_mut().save_derived().expect("it is written");
    replica.persist();
    (replica, disk)
}

/// Restarts the replica, and measures a request, which returns its fuel and the bytes that it writes.
fn cost(
    (replica, disk): &mut (Replica, Disk),
    request: impl FnOnce(&mut Applier) -> [u64; 2],
) -> [u64; 5] {
    replica.running = None;
    replica.start();
    disk.take_counts();
    let mut result = [0; 2];
    let allocations = allocation_counter::measure(|| result = request(replica.applier()));
    let ([fuel, bytes], counts) = (result, disk.take_counts());
    [fuel, bytes, allocations.count_total, counts.reads, counts.read_bytes / PAGE_BYTES]
}

#[test]
fn main_requests_cost_what_is_pinned() {
    let mut store = filled();
    let counts = store.1.take_counts();
    let storing = [counts.written_bytes / PAGE_BYTES, counts.syncs];
    let (index, revision) = (store.0.applied_index() + 1, store.0.view().applied_state().revision);
    let mut measured = BTreeMap::new();
    for (name, request) in writes() {
        let entry = Entry { index, time_ms: 0, command: internal_request(Kind::Etcd(request)) };
        let apply = |applier: &mut Applier| {
            let applied =
                applier.machine().apply(applier.state().overlay(), revision, &[entry]).expect(name);
            assert_eq!(applied.outcomes[0].revision, revision + 1, "{name}");
            [applied.cost.fuel, applied.overlay.into_writes().bytes() as u64]
        };
        measured.insert(name, cost(&mut store, apply));
    }
    for (name, range) in reads(revision as i64) {
        let etcd = InternalRaftRequest { range: Some(range), ..Default::default() };
        let request = internal_request(Kind::Etcd(etcd));
        let query = |applier: &mut Applier| {
            let (mut reader, view) = (applier.machine().reader(), applier.state().view());
            [reader.query_for_module(&view, &request, u64::MAX, usize::MAX).expect(name).1, 0]
        };
        measured.insert(name, cost(&mut store, query));
    }
    for (name, pinned) in REQUESTS {
        assert!(is_near(&measured[name], &pinned), "{name} has moved: {measured:?} {storing:?}");
    }
    assert!(is_near(&storing, &STORING), "storing has moved: {storing:?}");
}
