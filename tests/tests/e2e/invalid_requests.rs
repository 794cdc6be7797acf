//! Sends invalid requests to every method, and compares the status codes and messages with etcd's.

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::HeaderValue;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::grpc::health::v1::HealthCheckRequest;
use tests::case::{TestContext, Verdict};
use tests::cluster::Cluster;
use tests::needs_etcd;

use crate::api_compat::start_both;
use crate::raw;

/// The methods that return when they are sent an empty message.
const METHODS: [&str; 30] = [
    "etcdserverpb.KV/Range",
    "etcdserverpb.KV/RangeStream",
    "etcdserverpb.KV/Put",
    "etcdserverpb.KV/DeleteRange",
    "etcdserverpb.KV/Txn",
    "etcdserverpb.KV/Compact",
    "etcdserverpb.Lease/LeaseGrant",
    "etcdserverpb.Lease/LeaseRevoke",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "etcdserverpb.Lease/LeaseLeases",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Cluster/MemberAdd",
    "etcdserverpb.Cluster/MemberRemove",
    "etcdserverpb.Cluster/MemberUpdate",
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.Cluster/MemberPromote",
    "etcdserverpb.Maintenance/Alarm",
    "etcdserverpb.Maintenance/Status",
    "etcdserverpb.Maintenance/Defragment",
    "etcdserverpb.Maintenance/Hash",
    "etcdserverpb.Maintenance/HashKV",
    "etcdserverpb.Maintenance/Snapshot",
    "etcdserverpb.Maintenance/MoveLeader",
    "etcdserverpb.Maintenance/Downgrade",
    "grpc.health.v1.Health/Check",
    "grpc.health.v1.Health/List",
    "v3lockpb.Lock/Unlock",
    "v3electionpb.Election/Proclaim",
    "v3electionpb.Election/Leader",
    "v3electionpb.Election/Resign",
];

/// The methods that block, or acquire something, when they are sent an empty message.
const BLOCKING: [&str; 4] = [
    "grpc.health.v1.Health/Watch",
    "v3lockpb.Lock/Lock",
    "v3electionpb.Election/Campaign",
    "v3electionpb.Election/Observe",
];

/// This stream stays open even if the client half-closes without sending a message.
const WATCH: &str = "etcdserverpb.Watch/Watch";

/// Bytes that are invalid protobuf for any message type: a tag without a value, an unterminated
/// tag, a length beyond the end, field number 0, an unmatched end of group, an unknown wire type, a
/// 12-byte varint, and an unterminated group.
const MALFORMED: [&[u8]; 8] = [
    b"\x08",
    b"\xff\xff\xff",
    b"\x0a\x05x",
    b"\x00",
    b"\x0c",
    b"\x0f",
    b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\x0b",
];

/// Sends requests to both servers, and collects the responses that differ.
struct Comparison {
    clusters: [Cluster; 2],
    differences: Vec<String>,
}

impl Comparison {
    async fn start(ctx: &TestContext) -> Result<Comparison> {
        Ok(Comparison { clusters: start_both(ctx).await?, differences: Vec::new() })
    }

    /// `body` is the raw request body: length-prefixed messages, or nothing.
    async fn send(&mut self, path: &str, header: Option<(&'static str, HeaderValue)>, body: Bytes) {
        let calls = [0, 1].map(|at| {
            let address = &self.clusters[at].members[0].address;
            call_status(address, format!("/{path}"), header.clone(), body.clone())
        });
        let [etcd, here] = calls;
        let (etcd, here) = tokio::join!(etcd, here);
        if etcd != here {
            let header = header.map_or(String::new(), |(name, value)| format!("{name}: {value:?}"));
            self.differences
                .push(format!("{path} {header} {body:?}\n  etcd: {etcd}\n  here: {here}"));
        }
    }

    fn verdict(self) -> Result<Verdict> {
        ensure!(self.differences.is_empty(), "{}", self.differences.join("\n"));
        Ok(Verdict::Passed)
    }
}

async fn call_status(
    address: &str,
    path: String,
    header: Option<(&'static str, HeaderValue)>,
    body: Bytes,
) -> String {
    let status = async {
        let mut request = raw::grpc_request(address, &path)?;
        if let Some((name, value)) = header {
            request.headers_mut().insert(name, value);
        }
        raw::grpc_status_of(address, request, body).await
    };
    let status = status.await.unwrap_or_else(|error| format!("{error:#}"));
    // Go's protobuf library uses a non-breaking space in some builds, to keep callers from relying
    // on error texts.
    let status = status.replace("%C2%A0", " ");
    // On success, `grpc-message` may be empty or absent.
    if status.starts_with("0 ") { "0".to_owned() } else { status }
}

/// Every method responds like etcd to a malformed, empty or missing message.
pub async fn malformed_messages_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut comparison = Comparison::start(&ctx).await?;
    for method in METHODS.into_iter().chain(BLOCKING).chain([WATCH]) {
        for message in MALFORMED {
            comparison.send(method, None, raw::framed(message)).await;
        }
    }
    for method in METHODS.into_iter().chain(BLOCKING) {
        comparison.send(method, None, Bytes::new()).await;
    }
    for method in METHODS {
        comparison.send(method, None, raw::framed(b"")).await;
    }
    // A string field with invalid UTF-8.
    for method in ["etcdserverpb.Cluster/MemberAdd", "grpc.health.v1.Health/Check"] {
        comparison.send(method, None, raw::framed(b"\x0a\x01\xff")).await;
    }
    comparison.verdict()
}

fn ops(requests: Vec<Request>) -> Vec<pb::RequestOp> {
    requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect()
}

fn txn(success: Vec<Request>) -> pb::TxnRequest {
    pb::TxnRequest { success: ops(success), ..Default::default() }
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), ..Default::default() }
}

fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

/// Puts that are rejected, both alone and in a transaction. The key "a" exists and "none" does not.
fn invalid_puts() -> Vec<pb::PutRequest> {
    vec![
        pb::PutRequest { lease: 9, ..put("a") },
        pb::PutRequest { lease: -1, ..put("a") },
        pb::PutRequest { value: "x".into(), ignore_value: true, ..put("a") },
        pb::PutRequest { lease: 7, ignore_lease: true, ..put("a") },
        pb::PutRequest { ignore_value: true, ..put("none") },
        pb::PutRequest { ignore_lease: true, ..put("none") },
    ]
}

fn invalid_ranges() -> Vec<pb::RangeRequest> {
    vec![
        pb::RangeRequest { range_end: "a".into(), ..range("") },
        pb::RangeRequest { sort_order: 7, ..range("a") },
        pb::RangeRequest { sort_target: 7, ..range("a") },
        pb::RangeRequest { revision: 1_000, ..range("a") },
        pb::RangeRequest { revision: -1, limit: -1, ..range("a") },
        pb::RangeRequest { sort_order: 1, sort_target: 1, ..range("a") },
        pb::RangeRequest { min_mod_revision: 1, ..range("a") },
    ]
}

fn kv_requests() -> Vec<(&'static str, Vec<u8>)> {
    let mut calls = Vec::new();
    for put in invalid_puts() {
        calls.push(("etcdserverpb.KV/Put", put.encode_to_vec()));
        calls.push(("etcdserverpb.KV/Txn", txn(vec![Request::RequestPut(put)]).encode_to_vec()));
    }
    for range in invalid_ranges() {
        calls.push(("etcdserverpb.KV/Range", range.encode_to_vec()));
        calls.push(("etcdserverpb.KV/RangeStream", range.encode_to_vec()));
        calls
            .push(("etcdserverpb.KV/Txn", txn(vec![Request::RequestRange(range)]).encode_to_vec()));
    }
    let delete = |key: &str| {
        let key = key.to_owned().into();
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
    };
    let put = |key: &str| Request::RequestPut(put(key));
    let compare = |compare| pb::TxnRequest { compare: vec![compare], ..Default::default() };
    let nothing = pb::RequestOp { request: None };
    for txn in [
        pb::TxnRequest { success: vec![nothing], ..Default::default() },
        txn(vec![put("")]),
        txn(vec![delete("")]),
        txn(vec![put("a"), put("a")]),
        txn(vec![put("a"), delete("a")]),
        txn(vec![Request::RequestTxn(txn(vec![put("a")])), put("a")]),
        pb::TxnRequest { failure: ops(vec![put("a"), put("a")]), ..Default::default() },
        compare(pb::Compare::default()),
        compare(pb::Compare { result: 9, key: "a".into(), ..Default::default() }),
        compare(pb::Compare { target: 9, key: "a".into(), ..Default::default() }),
    ] {
        calls.push(("etcdserverpb.KV/Txn", txn.encode_to_vec()));
    }
    for revision in [-1, 0, 1_000] {
        let compaction = pb::CompactionRequest { revision, physical: true };
        calls.push(("etcdserverpb.KV/Compact", compaction.encode_to_vec()));
    }
    calls
}

fn member_requests() -> Vec<(&'static str, Vec<u8>)> {
    const INVALID_PEER_URLS: [&str; 7] = [
        "",
        "x",
        "http://host",
        "http://127.0.0.1:9/path",
        "ftp://127.0.0.1:9",
        "http://127.0.0.1:port",
        "127.0.0.1:9",
    ];
    let mut calls = Vec::new();
    for url in INVALID_PEER_URLS {
        let add = pb::MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: false };
        calls.push(("etcdserverpb.Cluster/MemberAdd", add.encode_to_vec()));
        let update = pb::MemberUpdateRequest { id: 9, peer_ur_ls: vec![url.to_owned()] };
        calls.push(("etcdserverpb.Cluster/MemberUpdate", update.encode_to_vec()));
    }
    calls.push((
        "etcdserverpb.Cluster/MemberRemove",
        pb::MemberRemoveRequest { id: 9 }.encode_to_vec(),
    ));
    let promote = pb::MemberPromoteRequest { id: 9 };
    calls.push(("etcdserverpb.Cluster/MemberPromote", promote.encode_to_vec()));
    calls
}

fn maintenance_requests() -> Vec<(&'static str, Vec<u8>)> {
    let mut calls = Vec::new();
    for (action, version) in
        [(0, ""), (0, "x"), (0, "9.9"), (0, "v3.6"), (1, "3.7"), (1, "3.5.0"), (2, ""), (7, "3.6")]
    {
        let downgrade = pb::DowngradeRequest { action, version: version.to_owned() };
        calls.push(("etcdserverpb.Maintenance/Downgrade", downgrade.encode_to_vec()));
    }
    for revision in [-1, 1_000] {
        let hash = pb::HashKvRequest { revision };
        calls.push(("etcdserverpb.Maintenance/HashKV", hash.encode_to_vec()));
    }
    // List alarms of an unknown type, and disarm an alarm that was never raised.
    for (action, alarm) in [(0, 7), (2, 1)] {
        let request = pb::AlarmRequest { action, member_id: 9, alarm };
        calls.push(("etcdserverpb.Maintenance/Alarm", request.encode_to_vec()));
    }
    let move_leader = pb::MoveLeaderRequest { target_id: 9 };
    calls.push(("etcdserverpb.Maintenance/MoveLeader", move_leader.encode_to_vec()));
    for service in ["x", "etcdserverpb.KV"] {
        let check = HealthCheckRequest { service: service.to_owned() };
        calls.push(("grpc.health.v1.Health/Check", check.encode_to_vec()));
    }
    calls
}

/// Requests for leases, locks and elections. Lease 7 exists and lease 9 does not.
const LEASE_REQUESTS: [(&str, &[u8]); 11] = [
    ("etcdserverpb.Lease/LeaseGrant", b"\x08\x81\xb4\xc4\xc3\x21"), // 9,000,000,001 s
    ("etcdserverpb.Lease/LeaseGrant", b"\x08\x64\x10\x07"),
    ("etcdserverpb.Lease/LeaseRevoke", b"\x08\x09"),
    ("etcdserverpb.Lease/LeaseTimeToLive", b"\x08\x09"),
    ("etcdserverpb.Lease/LeaseKeepAlive", b"\x08\x09"),
    ("v3lockpb.Lock/Lock", b"\x0a\x01x\x10\x09"),
    ("v3lockpb.Lock/Unlock", b"\x0a\x01x"),
    ("v3electionpb.Election/Campaign", b"\x0a\x01x\x10\x09"),
    ("v3electionpb.Election/Proclaim", b"\x0a\x00"),
    ("v3electionpb.Election/Resign", b"\x0a\x00"),
    ("v3electionpb.Election/Leader", b"\x0a\x01x"),
];

/// Well-formed but invalid requests get etcd's status codes and messages.
pub async fn invalid_arguments_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut comparison = Comparison::start(&ctx).await?;
    for cluster in &comparison.clusters {
        cluster.client(0).put("a", "1").await?;
        cluster.client(0).grant(7, 1_000).await?;
    }
    let calls = [kv_requests(), member_requests(), maintenance_requests()].concat();
    for (method, message) in calls {
        comparison.send(method, None, raw::framed(&message)).await;
    }
    for (method, message) in LEASE_REQUESTS {
        comparison.send(method, None, raw::framed(message)).await;
    }
    comparison.verdict()
}

/// Invalid request headers are handled as in etcd, by every service.
pub async fn invalid_headers_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut comparison = Comparison::start(&ctx).await?;
    for method in [
        "etcdserverpb.KV/Range",
        "etcdserverpb.KV/RangeStream",
        "etcdserverpb.Watch/Watch",
        "etcdserverpb.Lease/LeaseLeases",
        "etcdserverpb.Lease/LeaseKeepAlive",
        "etcdserverpb.Cluster/MemberList",
        "etcdserverpb.Maintenance/Status",
        "grpc.health.v1.Health/Check",
        "v3lockpb.Lock/Unlock",
        "v3electionpb.Election/Leader",
    ] {
        for (name, value) in [
            ("client-api-version", HeaderValue::from_bytes(b"\xff")?),
            ("grpc-encoding", HeaderValue::from_static("nothing")),
            ("grpc-timeout", HeaderValue::from_static("soon")),
        ] {
            comparison.send(method, Some((name, value)), raw::framed(b"")).await;
        }
    }
    comparison.verdict()
}
