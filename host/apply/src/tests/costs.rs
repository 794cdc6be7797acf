//! Pins what the main requests cost the built-in state machine. Unlike times, these counts are the same on
//! a busy host, so a change that makes a request dearer fails here and not only in a release's benchmark.

use std::collections::BTreeMap;

use instar_runtime::Entry;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::request::Kind;

use crate::internal_request;
use crate::testing::fake_log::Log;
use crate::testing::{Replica, machines};

const KEYS: usize = 5_000;
/// The compiler's version moves the fuel by a few per cent.
const TOLERANCE: f64 = 1.1;

/// Each request's fuel, which includes the price of every row that it reads, and the bytes that it writes.
/// Update a row if a change is meant to move it.
const PINNED: [(&str, u64, u64); 8] = [
    ("create", 22_248, 382),
    ("update", 31_318, 438),
    ("guarded update", 38_450, 438),
    ("delete of 100 keys", 2_447_963, 17_423),
    ("get", 9_004, 0),
    ("page", 3_836_578, 0),
    ("page at an earlier revision", 4_597_372, 0),
    ("count", 3_006_786, 0),
];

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

fn reads(revision: i64) -> [(&'static str, pb::RangeRequest); 4] {
    let all =
        pb::RangeRequest { key: key(0).into(), range_end: key(KEYS).into(), ..Default::default() };
    [
        ("get", pb::RangeRequest { key: key(3_000).into(), ..Default::default() }),
        ("page", pb::RangeRequest { limit: 500, ..all.clone() }),
        (
            "page at an earlier revision",
            pb::RangeRequest { limit: 500, revision: revision - 1, ..all.clone() },
        ),
        ("count", pb::RangeRequest { count_only: true, ..all }),
    ]
}

#[test]
fn main_requests_cost_what_is_pinned() {
    let mut log = Log::new();
    for keys in Vec::from_iter((0..KEYS).map(key)).chunks(100) {
        log.put_all(keys, &"v".repeat(256), 0);
    }
    // The first page passes over these keys' history.
    log.delete(&key(0), &key(2_000));
    let last = log.put("/other", "");
    let mut replica = Replica::new(1, machines());
    replica.apply_to(&log, last);
    let view = replica.view();
    let revision = view.applied_state().revision;
    let applier = replica.applier();
    let mut measured = BTreeMap::new();
    for (name, request) in writes() {
        let entry =
            Entry { index: last + 1, time_ms: 0, command: internal_request(Kind::Etcd(request)) };
        let applied =
            applier.machine().apply(applier.state().overlay(), revision, &[entry]).expect(name);
        assert_eq!(applied.outcomes[0].revision, revision + 1, "{name}");
        let writes = applied.overlay.into_writes();
        let bytes = writes.rows().map(|(_, key, value)| key.len() + value.map_or(0, |it| it.len()));
        measured.insert(name, (applied.cost.fuel, bytes.sum::<usize>() as u64));
    }
    for (name, range) in reads(revision as i64) {
        let request = internal_request(Kind::Etcd(InternalRaftRequest {
            range: Some(range),
            ..Default::default()
        }));
        let (_, fuel) = applier
            .machine()
            .reader()
            .query_for_module(&view, &request, u64::MAX, usize::MAX)
            .expect(name);
        measured.insert(name, (fuel, 0));
    }
    for (name, pinned_fuel, pinned_bytes) in PINNED {
        let (fuel, bytes) = measured[name];
        let is_near = (1.0 / TOLERANCE..TOLERANCE).contains(&(fuel as f64 / pinned_fuel as f64));
        assert!(is_near && bytes == pinned_bytes, "{name} has moved; all costs: {measured:#?}");
    }
}
