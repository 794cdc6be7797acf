//! Tests of gRPC as clients see it: statuses, headers, limits and deadlines.

use http::HeaderValue;
use proto::instar::v1::{CallModuleRequest, PutRequest};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};

use super::*;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

#[tokio::test]
async fn kv_service_responds() {
    let running = start();
    let response: pb::PutResponse = call(running.address, PUT, &put("k", 10)).await.message();
    let header =
        pb::ResponseHeader { cluster_id: 0xc1, member_id: 0xa1, revision: 1, raft_term: 2 };
    assert_eq!(response.header, Some(header));

    let response: pb::RangeResponse = call(running.address, RANGE, &range("k")).await.message();
    assert_eq!((response.header, response.count), (Some(header), 1));
    assert_eq!(response.kvs[0].value, "value");

    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let reply = call(running.address, "/etcdserverpb.KV/DeleteRange", &delete).await;
    assert_eq!(reply.message::<pb::DeleteRangeResponse>().header.unwrap().revision, 2);
    let reply = call(running.address, "/etcdserverpb.KV/Txn", &pb::TxnRequest::default()).await;
    assert_eq!(reply.message::<pb::TxnResponse>().header.unwrap().revision, 3);
    running.server.stop(Duration::ZERO);
}

/// Each call has a connection of its own.
#[tokio::test]
async fn page_of_a_list_gets_the_bookmark_of_the_page_before() {
    let running = start();
    let cases = [
        ("a", 0, 10, None),
        ("b", 5, 10, Some("")),
        ("c", 6, 10, Some("")),
        ("d", 5, 10, Some("b")),
        ("e", 5, 0, None),
        ("f", 5, 10, Some("bd")),
        ("g", 6, 10, Some("c")),
    ];
    for (key, revision, limit, expected) in cases {
        let page = pb::RangeRequest { range_end: "z".into(), revision, limit, ..range(key) };
        let response: pb::RangeResponse = call(running.address, RANGE, &page).await.message();
        assert_eq!(response.kvs[0].key, key);
        let paged = kv::Paged::decode(running.fake.users.last_request()).unwrap();
        assert_eq!(paged.bookmark, expected.map(Bytes::from), "at {key}");
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn physical_compaction_waits() {
    let running = start();
    let logical = pb::CompactionRequest { revision: 1, physical: false };
    let path = "/etcdserverpb.KV/Compact";
    let reply = call(running.address, path, &logical).await;
    assert_eq!(reply.message::<pb::CompactionResponse>().header.unwrap().revision, 1);

    let physical = pb::CompactionRequest { revision: 1, physical: true };
    let address = running.address;
    let waiting = tokio::spawn(async move { call(address, path, &physical).await });
    until("the compaction waits", || running.fake.waiting.load(Ordering::SeqCst) == 1).await;
    running.fake.release.notify_waiters();
    assert_eq!(waiting.await.unwrap().grpc(), (0, ""));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn hashes_status_and_members_are_reported() {
    let running = start();
    let reply = call(
        running.address,
        "/etcdserverpb.Maintenance/HashKV",
        &pb::HashKvRequest { revision: 4 },
    )
    .await;
    let response: pb::HashKvResponse = reply.message();
    assert_eq!(
        (response.hash, response.hash_revision, response.header.unwrap().revision),
        (5, 4, 9)
    );
    let reply = call(running.address, "/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}).await;
    assert_eq!(reply.message::<pb::HashResponse>().hash, 6);

    running.fake.revision.store(3, Ordering::SeqCst);
    let path = "/etcdserverpb.Maintenance/Status";
    let status: pb::StatusResponse =
        call(running.address, path, &pb::StatusRequest {}).await.message();
    assert_eq!(status.header.unwrap().revision, 3);
    assert_eq!((status.version.as_str(), status.storage_version.as_str()), ("3.7.5", "3.7.0"));
    assert_eq!(
        (status.leader, status.raft_index, status.raft_term, status.raft_applied_index),
        (0xa1, 11, 2, 10)
    );
    assert_eq!(
        (status.db_size, status.db_size_in_use, status.db_size_quota),
        (4096, 2048, 2 << 30)
    );
    assert_eq!((status.errors.len(), status.downgrade_info.is_some()), (0, true));

    running.fake.has_no_leader.store(true, Ordering::SeqCst);
    *running.fake.alarm.lock() = Some(Alarm { member_id: 5, kind: proto::AlarmKind::NoSpace });
    let status: pb::StatusResponse =
        call(running.address, path, &pb::StatusRequest {}).await.message();
    assert_eq!(status.errors, ["etcdserver: no leader", "memberID:5 alarm:NOSPACE "]);

    let path = "/etcdserverpb.Cluster/MemberList";
    let request = pb::MemberListRequest { linearizable: false };
    let list: pb::MemberListResponse = call(running.address, path, &request).await.message();
    assert_eq!(
        list.header,
        Some(pb::ResponseHeader { cluster_id: 0xc1, member_id: 0xa1, revision: 0, raft_term: 2 })
    );
    assert_eq!(list.members[0].client_ur_ls, ["http://localhost:2379"]);
    let request = pb::MemberListRequest { linearizable: true };
    assert_eq!(call(running.address, path, &request).await.grpc(), (14, "etcdserver: no leader"));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn rows_of_a_finished_compaction_raise_no_alarm() {
    let running = start();
    running.fake.db_size_bytes.store(3 << 30, Ordering::SeqCst);
    running.fake.deleted_bytes.store(2 << 30, Ordering::SeqCst);
    assert_eq!(call(running.address, "/etcdserverpb.KV/Put", &put("k", 1)).await.grpc(), (0, ""));
    assert_eq!(running.fake.raised.load(Ordering::SeqCst), 0);
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn requests_over_the_quota_are_rejected() {
    let running = start();
    let path = "/etcdserverpb.KV/Put";
    let size = |bytes: u64| running.fake.db_size_bytes.store(bytes, Ordering::SeqCst);
    // A one-byte key with a one-byte value costs 258, which must stay below the quota.
    size((2 << 30) - 259);
    assert_eq!(call(running.address, path, &put("k", 1)).await.grpc(), (0, ""));
    let full = (8, "etcdserver: mvcc: database space exceeded");
    assert_eq!(call(running.address, path, &put("k", 2)).await.grpc(), full);
    assert_eq!(running.fake.raised.load(Ordering::SeqCst), 1);
    size(3 << 30);
    // etcd checks the quota before it validates the request.
    assert_eq!(call(running.address, path, &put("", 1)).await.grpc(), full);
    let txn = |request| pb::TxnRequest {
        failure: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let path = "/etcdserverpb.KV/Txn";
    let with_put = txn(pb::request_op::Request::RequestPut(put("k", 1)));
    assert_eq!(call(running.address, path, &with_put).await.grpc(), full);
    let without = txn(pb::request_op::Request::RequestDeleteRange(Default::default()));
    assert_eq!(call(running.address, path, &without).await.grpc(), (0, ""));
    let path = "/etcdserverpb.KV/DeleteRange";
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(call(running.address, path, &delete).await.grpc(), (0, ""));

    let raised = || running.fake.raised.swap(0, Ordering::SeqCst);
    raised();
    // Elections use the local client, whose errors have no status code.
    let candidate = CampaignRequest { name: "seat".into(), lease: 1, ..Default::default() };
    let reply = call(running.address, "/v3electionpb.Election/Campaign", &candidate).await;
    assert_eq!((reply.grpc(), raised()), ((2, full.1), 1));
    // A procedure still runs, because it may free space.
    let procedure = CallModuleRequest::default();
    let reply = call(running.address, "/instar.v1.Module/Call", &procedure).await;
    assert_eq!((reply.grpc().0, raised()), (14, 1));
    // An oversized component raises no alarm.
    let component = PutRequest { data: "component".into() };
    let reply = call(running.address, "/instar.v1.Machine/Put", &component).await;
    assert_eq!((reply.grpc().0, raised()), (8, 0), "{reply:?}");
    // Only its own alarm keeps a member from raising one.
    for (member_id, expected) in [(5, 1), (0xa1, 0)] {
        let alarm = Alarm { member_id, kind: proto::AlarmKind::NoSpace };
        *running.fake.alarm.lock() = Some(alarm);
        let reply = call(running.address, PUT, &put("k", 1)).await;
        assert_eq!((reply.grpc(), raised()), (full, expected));
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn snapshot_ends_with_its_checksum() {
    let running = start();
    // Learners serve snapshots too.
    running.fake.is_learner.store(true, Ordering::SeqCst);
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let reply = call(running.address, path, &pb::SnapshotRequest {}).await;
    assert_eq!(reply.grpc(), (0, ""));
    let mut messages = unframe::<pb::SnapshotResponse>(&reply.body);
    let last = messages.pop().unwrap();
    let mut left = 1_300_000;
    for message in &messages {
        assert!(message.blob.len() <= 32 << 10);
        left -= message.blob.len() as u64;
        assert_eq!((message.remaining_bytes, message.version.as_str()), (left, "3.7.0"));
        assert!(message.blob.iter().all(|byte| *byte == b's'));
    }
    assert_eq!((left, last.remaining_bytes), (0, 0));
    assert_eq!(
        last.blob,
        aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &vec![b's'; 1_300_000]).as_ref()
    );
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn every_downgrade_target_is_invalid() {
    let running = start();
    let path = "/etcdserverpb.Maintenance/Downgrade";
    let downgrade =
        |action, version: &str| pb::DowngradeRequest { action, version: version.to_owned() };
    for action in [0, 1] {
        let format = (3, "etcdserver: wrong downgrade target version format");
        assert_eq!(call(running.address, path, &downgrade(action, "x")).await.grpc(), format);
        for version in ["3.6", "3.6.0", "3.7", "4.0"] {
            let target = (3, "etcdserver: invalid downgrade target version");
            let reply = call(running.address, path, &downgrade(action, version)).await;
            assert_eq!(reply.grpc(), target);
        }
    }
    let reply = call(running.address, path, &downgrade(2, "")).await;
    assert_eq!(reply.message::<pb::DowngradeResponse>().version, "3.7");
    let unknown = (2, "etcdserver: unknown method");
    assert_eq!(call(running.address, path, &downgrade(7, "")).await.grpc(), unknown);
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn range_is_streamed() {
    let running = start();
    let reply = call(running.address, "/etcdserverpb.KV/RangeStream", &range("k")).await;
    assert_eq!(reply.grpc(), (0, ""));
    let messages: Vec<_> = unframe::<pb::RangeStreamResponse>(&reply.body)
        .into_iter()
        .map(|message| message.range_response.unwrap())
        .collect();
    assert_eq!(messages.len(), 3);
    assert!(messages.iter().all(|message| message.kvs.len() == 1));
    let revisions: Vec<_> =
        messages.iter().map(|message| message.header.map(|header| header.revision)).collect();
    assert_eq!(revisions, [None, None, Some(7)]);

    running.fake.has_no_leader.store(true, Ordering::SeqCst);
    let reply = call(running.address, "/etcdserverpb.KV/RangeStream", &range("k")).await;
    assert_eq!((reply.grpc(), reply.body.len()), ((14, "etcdserver: no leader"), 0));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn errors_match_etcd() {
    let running = start();
    let reply = call(running.address, PUT, &put("", 1)).await;
    assert_eq!(reply.grpc(), (3, "etcdserver: key is not provided"));
    assert_eq!(reply.headers["content-type"], "application/grpc");

    running.fake.has_no_leader.store(true, Ordering::SeqCst);
    assert_eq!(
        call(running.address, PUT, &put("k", 1)).await.grpc(),
        (14, "etcdserver: no leader")
    );
    let local = pb::RangeRequest { serializable: true, ..range("k") };
    assert_eq!(call(running.address, RANGE, &local).await.grpc(), (0, ""));
    let requires_leader = [("hasleader", "true")];
    let reply = call_with(running.address, RANGE, &local, &requires_leader).await;
    assert_eq!(reply.grpc(), (14, "etcdserver: no leader"));
    let reply = call_with(running.address, RANGE, &local, &[("hasleader", "no")]).await;
    assert_eq!(reply.grpc(), (0, ""));

    running.fake.has_no_leader.store(false, Ordering::SeqCst);
    running.fake.is_learner.store(true, Ordering::SeqCst);
    assert_eq!(call(running.address, RANGE, &local).await.grpc(), (0, ""));
    let reply = call(running.address, RANGE, &range("k")).await;
    assert_eq!(reply.grpc(), (9, "etcdserver: rpc not supported for learner"));
    running.server.stop(Duration::ZERO);
}

/// The streams that run until they are cancelled, each with its first message.
fn endless_streams() -> [(&'static str, Bytes); 3] {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = pb::watch_request::RequestUnion::CreateRequest(create);
    [
        ("/etcdserverpb.Lease/LeaseKeepAlive", frame(&pb::LeaseKeepAliveRequest { id: 2 })),
        ("/etcdserverpb.Watch/Watch", frame(&pb::WatchRequest { request_union: Some(create) })),
        ("/v3electionpb.Election/Observe", frame(&LeaderRequest { name: "seat".into() })),
    ]
}

/// Opens a stream and waits for its headers, which arrive with the first response.
async fn open_stream(
    address: SocketAddr,
    mut request: Request<()>,
    first: Bytes,
) -> (h2::SendStream<Bytes>, ::http::Response<h2::RecvStream>) {
    request.headers_mut().insert("hasleader", "true".parse().unwrap());
    let mut sender = connect(address).await.ready().await.unwrap();
    let (response, mut stream) = sender.send_request(request, false).unwrap();
    stream.send_data(first, false).unwrap();
    (stream, response.await.unwrap())
}

/// etcd's grace period is three checks, one election timeout apart, so a normal election ends no
/// stream.
#[tokio::test]
async fn stream_that_requires_a_leader_survives_an_election() {
    for (path, first) in endless_streams() {
        let running = start();
        let (_stream, response) = open_stream(running.address, grpc_request(path), first).await;
        running.fake.has_no_leader.store(true, Ordering::SeqCst);
        let reply = collect(response).await.unwrap();
        assert_eq!(reply.grpc(), (14, "etcdserver: no leader"), "{path}");
        assert_eq!(running.fake.leaderless_checks.load(Ordering::SeqCst), 3, "{path}");
        running.server.stop(Duration::ZERO);
    }
}

/// Otherwise watchers on a diverged member would wait forever. etcd's clients fail over on
/// `Unavailable`, and give up on most other codes.
#[tokio::test]
async fn out_of_service_member_ends_its_streams() {
    let unavailable = (14, "instar: this member cannot serve the request: out of service");
    for (path, first) in endless_streams() {
        let running = start();
        let (_stream, response) =
            open_stream(running.address, grpc_request(path), first.clone()).await;
        running.fake.set_out_of_service(true);
        assert_eq!(collect(response).await.unwrap().grpc(), unavailable, "{path}");
        let (_stream, response) = open_stream(running.address, grpc_request(path), first).await;
        assert_eq!(collect(response).await.unwrap().grpc(), unavailable, "{path}");
        running.server.stop(Duration::ZERO);
    }
    let running = start();
    let candidate = CampaignRequest { name: "seat".into(), lease: 1, ..Default::default() };
    let campaign = call(running.address, "/v3electionpb.Election/Campaign", &candidate);
    let sickness = async {
        until("it is a candidate", || running.fake.revision.load(Ordering::SeqCst) == 1).await;
        running.fake.set_out_of_service(true);
    };
    let (reply, ()) = tokio::join!(campaign, sickness);
    assert_eq!(reply.grpc(), unavailable);
    running.server.stop(Duration::ZERO);
}

/// The limit applies to etcd's log entry. For this member ID, it adds 12 bytes of header and 4 for
/// the tag and length.
#[tokio::test]
async fn request_size_is_limited() {
    let running = start();
    let most = SETTINGS.max_request_bytes as usize;
    let base = put("k", most).encoded_len() - most;
    let fits = put("k", most - base - 12 - 4);
    assert_eq!(call(running.address, PUT, &fits).await.grpc(), (0, ""));
    let too_large = put("k", most - base - 12 - 4 + 1);
    let reply = call(running.address, PUT, &too_large).await;
    assert_eq!(reply.grpc(), (3, "etcdserver: request is too large"));

    let frame_limit = most + 512 * 1024;
    let beyond = put("k", frame_limit - base + 1);
    let message =
        format!("grpc: received message larger than max ({} vs. {frame_limit})", frame_limit + 1);
    assert_eq!(call(running.address, PUT, &beyond).await.grpc(), (8, message.as_str()));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn unknown_methods_and_encodings_are_unimplemented() {
    let running = start();
    for (path, message) in [
        ("/etcdserverpb.Audit/List", "unknown service etcdserverpb.Audit"),
        (
            "/etcdserverpb.Maintenance/Fragment",
            "unknown method Fragment for service etcdserverpb.Maintenance",
        ),
        ("/foo", "malformed method name: \"/foo\""),
    ] {
        assert_eq!(call(running.address, path, &range("k")).await.grpc(), (12, message));
    }
    let reply = call_with(running.address, RANGE, &range("k"), &[("grpc-encoding", "br")]).await;
    assert_eq!(reply.grpc(), (12, "grpc: Decompressor is not installed for grpc-encoding \"br\""));
    let reply =
        call_with(running.address, RANGE, &range("k"), &[("grpc-encoding", "identity")]).await;
    assert_eq!(reply.grpc(), (0, ""));
    running.server.stop(Duration::ZERO);
}

/// A gzip-compressed message with the compression flag set.
fn gzip_frame(message: &impl Message) -> Bytes {
    use std::io::Write;
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&message.encode_to_vec()).unwrap();
    let compressed = encoder.finish().unwrap();
    let mut out = BytesMut::new();
    out.put_u8(1);
    out.put_u32(compressed.len() as u32);
    out.put_slice(&compressed);
    out.freeze()
}

#[tokio::test]
async fn gzip_handling_matches_etcd() {
    let running = start();
    let most = SETTINGS.max_request_bytes as usize + 512 * 1024;
    let broken = Bytes::from_static(b"\x01\0\0\0\x03abc");
    for (path, body, encoding, code, message) in [
        (RANGE, gzip_frame(&range("k")), "gzip", 0, String::new()),
        (RANGE, frame(&range("k")), "gzip", 0, String::new()),
        (PUT, gzip_frame(&put("k", 100_000)), "gzip", 0, String::new()),
        // The size limit also applies after decompression.
        (
            PUT,
            gzip_frame(&put("k", 8 << 20)),
            "gzip",
            8,
            format!("grpc: received message after decompression larger than max {most}"),
        ),
        (
            RANGE,
            gzip_frame(&range("k")),
            "identity",
            13,
            "grpc: compressed flag set with identity or empty encoding".to_owned(),
        ),
    ] {
        let mut request = grpc_request(path);
        request.headers_mut().insert("grpc-encoding", encoding.parse().unwrap());
        let reply = exchange(&connect(running.address).await, request, &[body]).await.unwrap();
        assert_eq!(reply.grpc(), (code, message.as_str()));
    }
    let mut request = grpc_request(RANGE);
    request.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());
    let reply = exchange(&connect(running.address).await, request, &[broken]).await.unwrap();
    let (code, message) = reply.grpc();
    assert!(code == 13 && message.starts_with("grpc: failed to decompress"), "{code} {message}");
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn invalid_grpc_errors_match_grpc_go() {
    let running = start();
    let sender = connect(running.address).await;
    let with = |change: fn(&mut Request<()>)| {
        let mut request = grpc_request(RANGE);
        change(&mut request);
        request
    };
    type Case = (fn(&mut Request<()>), u16, u32, &'static str);
    let cases: [Case; 6] = [
        (
            |r| drop(r.headers_mut().remove("content-type")),
            415,
            3,
            "invalid gRPC request content-type \"\"",
        ),
        (
            |r| {
                drop(
                    r.headers_mut()
                        .insert("content-type", HeaderValue::from_static("application/json")),
                )
            },
            415,
            3,
            "invalid gRPC request content-type \"application/json\"",
        ),
        (
            |r| {
                drop(
                    r.headers_mut()
                        .insert("content-type", HeaderValue::from_static("application/grpcx")),
                )
            },
            415,
            3,
            "invalid gRPC request content-type \"application/grpcx\"",
        ),
        (
            |r| *r.method_mut() = Method::GET,
            405,
            13,
            "Received a HEADERS frame with :method \"GET\" which should be POST",
        ),
        (
            |r| drop(r.headers_mut().insert("grpc-timeout", HeaderValue::from_static("xx"))),
            400,
            13,
            "malformed grpc-timeout: transport: timeout unit is not recognized: \"xx\"",
        ),
        (
            |r| drop(r.headers_mut().insert("grpc-timeout", HeaderValue::from_static("0S"))),
            200,
            4,
            "context deadline exceeded",
        ),
    ];
    for (change, status, code, message) in cases {
        let reply = exchange(&sender, with(change), &[frame(&range("k"))]).await.unwrap();
        assert_eq!((reply.status.as_u16(), reply.grpc()), (status, (code, message)));
    }
    for (body, code, message) in [
        (&b"\x00\x00\x00\x00"[..], 2, "EOF"),
        (b"", 2, "EOF"),
        (b"\x00\x00\x00\x00\x05abc", 2, "unexpected EOF"),
        (b"\x01\x00\x00\x00\x00", 13, "grpc: compressed flag set with identity or empty encoding"),
        (b"\x02\x00\x00\x00\x00", 13, "grpc: received unexpected payload format 2"),
    ] {
        let reply =
            exchange(&sender, grpc_request(RANGE), &[Bytes::from_static(body)]).await.unwrap();
        assert_eq!(reply.grpc(), (code, message), "{body:?}");
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn content_subtype_is_echoed() {
    let running = start();
    let sender = connect(running.address).await;
    for (sent, echoed) in [
        ("application/grpc", "application/grpc"),
        ("application/grpc+proto", "application/grpc+proto"),
        ("application/grpc;x", "application/grpc+x"),
        ("application/grpc+", "application/grpc"),
    ] {
        let mut request = grpc_request(RANGE);
        request.headers_mut().insert("content-type", HeaderValue::from_static(sent));
        let reply = exchange(&sender, request, &[frame(&range("k"))]).await.unwrap();
        assert_eq!(reply.grpc(), (0, ""));
        assert_eq!(reply.headers["content-type"], echoed);
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn message_may_span_frames() {
    let running = start();
    let sender = connect(running.address).await;
    let whole = frame(&put("k", 300_000));
    for size in [1_000, 16_384, 100_000] {
        let chunks: Vec<Bytes> = whole.chunks(size).map(Bytes::copy_from_slice).collect();
        assert_eq!(exchange(&sender, grpc_request(PUT), &chunks).await.unwrap().grpc(), (0, ""));
    }
    let bytes: Vec<Bytes> = frame(&put("k", 5)).chunks(1).map(Bytes::copy_from_slice).collect();
    assert_eq!(exchange(&sender, grpc_request(PUT), &bytes).await.unwrap().grpc(), (0, ""));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn deadline_ends_the_call() {
    let running = start();
    let reply =
        call_with(running.address, PUT, &put(KEY_THAT_WAITS, 1), &[("grpc-timeout", "20m")]).await;
    assert_eq!(reply.grpc(), (4, "context deadline exceeded"));
    until("the call is dropped", || running.fake.dropped.load(Ordering::SeqCst) == 1).await;
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn disconnect_cancels_calls() {
    let running = start();
    let path_and_message = [
        (PUT, frame(&put(KEY_THAT_WAITS, 1))),
        (RANGE, frame(&range(KEY_THAT_WAITS))),
        ("/etcdserverpb.KV/RangeStream", frame(&range(KEY_THAT_WAITS))),
    ];
    let count = path_and_message.len() as u64;
    let counter = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
    for round in 0..2 {
        let stream = TcpStream::connect(running.address).await.unwrap();
        let (sender, connection) = h2::client::handshake(stream).await.unwrap();
        let connection = tokio::spawn(connection);
        let mut calls = Vec::new();
        for (path, message) in &path_and_message {
            let mut sender = sender.clone().ready().await.unwrap();
            let (response, mut stream) = sender.send_request(grpc_request(path), false).unwrap();
            stream.send_data(message.clone(), true).unwrap();
            calls.push((response, stream));
        }
        until("the calls wait", || counter(&running.fake.waiting) == (round + 1) * count).await;
        if round == 0 {
            // The first round resets each call, and the second closes the connection.
            calls.iter_mut().for_each(|(_, stream)| stream.send_reset(h2::Reason::CANCEL));
        } else {
            connection.abort();
        }
        until("the calls are dropped", || counter(&running.fake.dropped) == (round + 1) * count)
            .await;
    }
    running.server.stop(Duration::ZERO);
}

/// The final NOT_SERVING must be sent even if the call is polled for the last time before the
/// shutdown channel wakes it.
#[tokio::test]
async fn health_is_reported_and_watched() {
    use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};

    let running = start();
    let everything = HealthCheckRequest::default();
    let other = HealthCheckRequest { service: "x".into() };
    let path = "/grpc.health.v1.Health/Check";
    let reply = call(running.address, path, &everything).await;
    assert_eq!(reply.message::<HealthCheckResponse>().status, 1);
    assert_eq!(call(running.address, path, &other).await.grpc(), (5, "unknown service"));
    let reply = call(running.address, "/grpc.health.v1.Health/List", &everything).await;
    assert_eq!(reply.body.as_ref(), b"\0\0\0\0\x08\x0a\x06\x0a\0\x12\x02\x08\x01");

    running.fake.is_learner.store(true, Ordering::SeqCst);
    for method in ["Check", "List", "Watch"] {
        let path = format!("/grpc.health.v1.Health/{method}");
        let reply = call(running.address, &path, &everything).await;
        assert_eq!(reply.grpc(), (9, "etcdserver: rpc not supported for learner"), "{method}");
    }
    running.fake.is_learner.store(false, Ordering::SeqCst);

    let mut sender = connect(running.address).await.ready().await.unwrap();
    let request = grpc_request("/grpc.health.v1.Health/Watch");
    let (response, mut stream) = sender.send_request(request, false).unwrap();
    stream.send_data(frame(&everything), true).unwrap();
    let mut watched = response.await.unwrap().into_body();
    // NOT_SERVING makes health-checking clients fail over.
    for (is_out, status) in [(false, 1), (true, 2), (false, 1)] {
        running.fake.set_out_of_service(is_out);
        let reply = call(running.address, path, &everything).await;
        assert_eq!(reply.message::<HealthCheckResponse>().status, status);
        let received = watched.data().await.unwrap().unwrap();
        assert_eq!(unframe::<HealthCheckResponse>(&received)[0].status, status);
    }
    let stop = tokio::task::spawn_blocking(move || running.server.stop(Duration::from_secs(5)));
    let received = watched.data().await.unwrap().unwrap();
    assert_eq!(unframe::<HealthCheckResponse>(&received)[0].status, 2);
    assert!(watched.data().await.is_none());
    let trailers = watched.trailers().await.unwrap().unwrap();
    assert_eq!(trailers["grpc-status"], "1");
    assert_eq!(trailers["grpc-message"], "Stream has ended.");
    stop.await.unwrap();
}

#[tokio::test]
async fn shutdown_lets_calls_finish() {
    let running = start();
    let address = running.address;
    let fake = running.fake.clone();
    let sender = connect(address).await;
    let waiting = tokio::spawn({
        let sender = sender.clone();
        async move { exchange(&sender, grpc_request(PUT), &[frame(&put(KEY_THAT_WAITS, 1))]).await }
    });
    until("the call waits", || fake.waiting.load(Ordering::SeqCst) == 1).await;
    let stop = tokio::task::spawn_blocking(move || running.server.stop(Duration::from_secs(5)));
    let mut rejected = false;
    while !rejected {
        rejected = TcpStream::connect(address).await.is_err();
        tokio::task::yield_now().await;
    }
    fake.release.notify_waiters();
    assert_eq!(waiting.await.unwrap().unwrap().grpc(), (0, ""));
    stop.await.unwrap();
    assert!(exchange(&sender, grpc_request(PUT), &[]).await.is_err(), "the connection is closed");
}

/// Calls that outlast the grace period are aborted.
#[tokio::test]
async fn shutdown_aborts_calls_after_the_grace_period() {
    let running = start();
    let sender = connect(running.address).await;
    let body = [frame(&put(KEY_THAT_WAITS, 1))];
    let call = exchange(&sender, grpc_request(PUT), &body);
    let fake = running.fake.clone();
    let stop = async {
        until("the call waits", || fake.waiting.load(Ordering::SeqCst) == 1).await;
        let stop = move || running.server.stop(Duration::from_millis(50));
        tokio::task::spawn_blocking(stop).await.unwrap();
    };
    let (result, ()) = tokio::join!(call, stop);
    assert!(result.is_err());
    assert_eq!(fake.dropped.load(Ordering::SeqCst), 1);
}
