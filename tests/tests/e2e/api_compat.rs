//! Compares with etcd the responses that the randomised differential tests do not cover: limits,
//! status, members and HTTP endpoints. Both servers use etcd's defaults.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request;
use proto::grpc::health::v1::HealthCheckRequest;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Member, Program};
use tests::differential::Call;
use tests::needs_etcd;
use tonic::Status;

use crate::raw;

/// etcd's default limits.
const MAX_REQUEST_BYTES: usize = 1_572_864;
const MAX_TXN_OPS: usize = 128;
/// How far etcd's gRPC message limit exceeds its request limit.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
/// An upper bound on a request's size besides its value: tags, lengths, the key, and etcd's
/// internal request ID, whose encoded length varies.
const ENVELOPE_BYTES_MAX: usize = 64;

/// Starts etcd and the server under test at the same time, with the same extra flags.
pub async fn start_pair(
    ctx: &TestContext,
    members: usize,
    flags: &[String],
) -> Result<[Cluster; 2]> {
    let start = |program, name| {
        let mut spec = ClusterSpec::new(program, members, &ctx.directory.join(name));
        spec.flags = flags.to_vec();
        spec.start()
    };
    Ok(tokio::try_join!(start(Program::Etcd, "etcd"), start(ctx.subject, "subject"))?.into())
}

/// Starts one member of each, and waits until both report their final versions.
pub async fn start_both(ctx: &TestContext) -> Result<[Cluster; 2]> {
    // This is etcd's default.
    let clusters = start_pair(ctx, 1, &["--cors=*".to_owned()]).await?;
    wait_cluster_version(&clusters).await?;
    Ok(clusters)
}

/// Requests at and beyond each limit get the same responses as from etcd.
pub async fn limits_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let [etcd, subject] = clusters.each_ref().map(|cluster| cluster.client(0));
    let mut calls = Vec::new();
    let grpc_limit = MAX_REQUEST_BYTES + GRPC_OVERHEAD_BYTES;
    let lengths = [
        MAX_REQUEST_BYTES - ENVELOPE_BYTES_MAX,
        MAX_REQUEST_BYTES,
        grpc_limit - 100,
        grpc_limit - 12,
        grpc_limit,
        2 * grpc_limit,
    ];
    calls.extend(lengths.map(put_of));
    for (compares, gets, nested) in [
        (128, 0, 0),
        (129, 0, 0),
        (0, 128, 0),
        (0, 129, 0),
        (1, 127, 1),
        (1, 126, 2),
        (64, 64, 64),
        (2, 3, 126),
        (0, 0, 129),
    ] {
        calls.push(txn_of(compares, gets, nested));
    }
    for call in calls {
        let (etcd, subject) = tokio::join!(call.send(&etcd), call.send(&subject));
        let mut shown = format!("{call:?}");
        shown.truncate(100);
        ensure!(etcd == subject, "{shown}\n  etcd: {etcd:?}\n  here: {subject:?}");
    }
    Ok(Verdict::Passed)
}

fn put_of(value_bytes: usize) -> Call {
    let value = vec![b'v'; value_bytes].into();
    Call::Put(pb::PutRequest { key: "large".into(), value, ..Default::default() })
}

/// A transaction with the given numbers of compares and gets, and a nested transaction of `nested`
/// gets.
fn txn_of(compares: usize, gets: usize, nested: usize) -> Call {
    assert!(compares.max(gets).max(nested) <= MAX_TXN_OPS + 1);
    let get = || {
        let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestRange(range)) }
    };
    let inner = pb::TxnRequest { success: vec![get(); nested], ..Default::default() };
    let mut success = vec![get(); gets];
    if nested > 0 {
        success.push(pb::RequestOp { request: Some(Request::RequestTxn(inner)) });
    }
    let compare = vec![pb::Compare { key: "k".into(), ..Default::default() }; compares];
    Call::Txn(pb::TxnRequest { compare, success, ..Default::default() })
}

/// A client's view of the cluster, without the values that differ between clusters.
#[derive(PartialEq, Debug)]
struct ClusterView {
    version: String,
    storage_version: String,
    quota_bytes: i64,
    errors: Vec<String>,
    is_learner: bool,
    is_leader: bool,
    downgrade: Option<pb::DowngradeInfo>,
    has_sizes: bool,
    indexes_in_order: bool,
    revision: i64,
    members: Vec<(String, usize, usize, bool)>,
    members_revision: i64,
    /// Whether the IDs in the two headers agree with each other and with the member list.
    ids_agree: bool,
    health: Result<i32, String>,
    unknown_service_health: Result<i32, String>,
}

async fn cluster_view(client: &Client) -> Result<ClusterView> {
    client.put("k", "v").await?;
    let status = client.status().await.context("status")?;
    let header = status.header.unwrap_or_default();
    let request = pb::MemberListRequest { linearizable: true };
    let list = client.cluster.clone().member_list(request).await.context("members")?.into_inner();
    let list_header = list.header.unwrap_or_default();
    let health = async |service: &str| {
        let request = HealthCheckRequest { service: service.to_owned() };
        let response = client.health.clone().check(request).await;
        response.map(|response| response.into_inner().status).map_err(|status| status.to_string())
    };
    Ok(ClusterView {
        is_leader: status.leader == header.member_id,
        downgrade: status.downgrade_info,
        has_sizes: status.db_size > 0 && status.db_size >= status.db_size_in_use,
        indexes_in_order: status.raft_applied_index <= status.raft_index
            && status.raft_applied_index > 0
            && status.raft_term == header.raft_term,
        version: status.version,
        storage_version: status.storage_version,
        quota_bytes: status.db_size_quota,
        errors: status.errors,
        is_learner: status.is_learner,
        revision: header.revision,
        ids_agree: list.members.iter().any(|member| member.id == header.member_id)
            && header.cluster_id == list_header.cluster_id
            && header.member_id == list_header.member_id,
        members: list
            .members
            .into_iter()
            .map(|m| (m.name, m.peer_ur_ls.len(), m.client_ur_ls.len(), m.is_learner))
            .collect(),
        members_revision: list_header.revision,
        health: health("").await,
        unknown_service_health: health("nothing").await,
    })
}

/// Status, MemberList and Health match etcd, and so do calls to unknown methods and services.
pub async fn status_and_members_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let etcd = cluster_view(&clusters[0].client(0)).await.context("etcd")?;
    let subject = cluster_view(&clusters[1].client(0)).await.context("the subject")?;
    ensure!(etcd == subject, "\n  etcd: {etcd:#?}\n  here: {subject:#?}");
    let address = &clusters[1].members[0].address;
    for path in ["/etcdserverpb.KV/NoSuchMethod", "/no.such.Service/Method"] {
        let addresses = [&clusters[0].members[0].address, address];
        let [etcd, subject] = addresses.map(|at| raw::grpc_status(at, path, raw::framed(&[])));
        let (etcd, subject) = tokio::try_join!(etcd, subject)?;
        ensure!(etcd == subject, "{path}\n  etcd: {etcd}\n  here: {subject}");
    }
    Ok(Verdict::Passed)
}

/// Waits until the cluster and storage versions are set. etcd sets them shortly after it starts
/// serving.
pub async fn wait_cluster_version(clusters: &[Cluster]) -> Result<()> {
    for cluster in clusters {
        let member = &cluster.members[0];
        let client = member.client();
        let settled = async || match client.status().await {
            Ok(status)
                if status.storage_version.is_empty() || status.storage_version == "3.5.0" =>
            {
                Err(tonic::Status::unavailable("the versions are not settled"))
            }
            other => other,
        };
        member.retry_until_ok(settled).await?;
    }
    Ok(())
}

/// The HTTP endpoints respond like etcd's.
pub async fn http_endpoints_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let clusters = start_both(&ctx).await?;
    let paths = [
        "/version",
        "/health",
        "/health?serializable=true",
        "/health?exclude=NOSPACE",
        "/livez",
        "/livez?verbose",
        "/livez/serializable_read",
        "/livez?exclude=serializable_read&verbose",
        "/readyz",
        "/readyz?verbose",
        "/readyz/linearizable_read",
        "/readyz/nothing",
        "/nothing",
    ];
    let wanted = paths.iter().map(|path| ("GET", *path));
    for (method, path) in wanted.chain([("POST", "/health"), ("PUT", "/version")]) {
        let responses = [0, 1].map(|at| raw::http(&clusters[at].members[0].address, method, path));
        let [etcd, subject] = responses;
        let (mut etcd, mut subject) = tokio::try_join!(etcd, subject)?;
        if path.contains("verbose") {
            // etcd runs its checks in a random order.
            etcd.sort_lines();
            subject.sort_lines();
        }
        ensure!(etcd == subject, "{method} {path}\n  etcd: {etcd:?}\n  here: {subject:?}");
    }
    let peers = clusters.each_ref().map(|cluster| cluster.members[0].peer_url());
    for path in ["/version", "/nothing"] {
        let addresses = peers.each_ref().map(|url| url.trim_start_matches("http://"));
        let [etcd, subject] = addresses.map(|address| raw::http(address, "GET", path));
        let (etcd, subject) = tokio::try_join!(etcd, subject)?;
        ensure!(etcd == subject, "peers, {path}\n  etcd: {etcd:?}\n  here: {subject:?}");
    }
    let [etcd, subject] = clusters.each_ref().map(|cluster| raft_state(&cluster.members[0]));
    let (etcd, subject) = tokio::try_join!(etcd, subject)?;
    ensure!(etcd == subject, "/debug/vars\n  etcd: {etcd}\n  here: {subject}");
    // gRPC still works on the same port.
    let request = raw::framed(Bytes::new().as_ref());
    let status =
        raw::grpc_status(&clusters[1].members[0].address, "/etcdserverpb.KV/Range", request);
    ensure!(status.await?.starts_with("3 "), "an empty range is an invalid argument");
    Ok(Verdict::Passed)
}

/// Returns the Raft state of a single member from `/debug/vars`, after checking that it is the
/// leader and has applied entries.
async fn raft_state(member: &Member) -> Result<serde_json::Value> {
    let text = raw::http(&member.address, "GET", "/debug/vars").await?.body;
    let vars: serde_json::Value = serde_json::from_str(&text).with_context(|| text.clone())?;
    let status = &vars["raft.status"];
    let counters = ["term", "commit", "applied"].map(|counter| status[counter].as_u64());
    ensure!(status["id"].is_string() && status["lead"] == status["id"], "{text}");
    ensure!(counters.iter().all(|counter| *counter > Some(0)), "{text}");
    Ok(status["raftState"].clone())
}

/// The paths that load balancers and operators use.
const HEALTH_PATHS: [&str; 15] = [
    "/health",
    "/health?exclude=NOSPACE",
    "/health?exclude=CORRUPT",
    "/health?exclude=NOSPACE&exclude=CORRUPT",
    "/health?exclude=nothing",
    "/health?serializable=true",
    "/livez",
    "/livez?verbose",
    "/livez?exclude=nothing",
    "/readyz/data_corruption?exclude=data_corruption",
    "/readyz/non_learner?verbose",
    "/readyz?exclude=linearizable_read",
    "/readyz?exclude=linearizable_read&verbose",
    "/readyz?exclude=data_corruption&exclude=linearizable_read",
    "/readyz?verbose",
];

async fn compare_health(state: &str, members: [&Member; 2]) -> Result<()> {
    for path in HEALTH_PATHS {
        let [etcd, subject] = members.map(|member| raw::http(&member.address, "GET", path));
        let (mut etcd, mut subject) = tokio::try_join!(etcd, subject)?;
        subject.body = with_reason_of_etcd(&subject.body);
        // etcd runs its checks in a random order.
        etcd.sort_lines();
        subject.sort_lines();
        ensure!(etcd == subject, "{state}, {path}\n  etcd: {etcd:?}\n  here: {subject:?}");
    }
    Ok(())
}

/// A few election timeouts after it has lost its quorum, Instar names the members that it waits
/// for. Until then its read times out, as etcd's does.
fn with_reason_of_etcd(body: &str) -> String {
    let lines = body.split_inclusive('\n').map(|line| {
        if line.starts_with("[-]linearizable_read failed: no quorum: waiting for ") {
            "[-]linearizable_read failed: etcdserver: request timed out\n"
        } else {
            line
        }
    });
    lines.collect()
}

/// Raises or disarms an alarm for the first member.
async fn set_alarm(cluster: &Cluster, alarm: pb::AlarmType, action: AlarmAction) -> Result<()> {
    let client = cluster.client(0);
    let member_id = client.status().await?.header.unwrap_or_default().member_id;
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
    client.maintenance.clone().alarm(request).await?;
    Ok(())
}

/// Health checks match etcd's on a learner, under each alarm, and without a leader.
pub async fn health_checks_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [mut etcd, mut subject] = start_pair(&ctx, 2, &[]).await?;
    let (learner, other) = tokio::try_join!(etcd.grow(0, true), subject.grow(0, true))?;
    compare_health("a learner", [&etcd.members[learner], &subject.members[other]]).await?;
    for alarm in [pb::AlarmType::Nospace, pb::AlarmType::Corrupt] {
        for cluster in [&etcd, &subject] {
            set_alarm(cluster, alarm, AlarmAction::Activate).await?;
        }
        compare_health(alarm.as_str_name(), [&etcd.members[0], &subject.members[0]]).await?;
        for cluster in [&etcd, &subject] {
            set_alarm(cluster, alarm, AlarmAction::Deactivate).await?;
        }
    }
    for cluster in [&mut etcd, &mut subject] {
        cluster.members[1].kill();
        let client = cluster.client(0);
        let has_no_leader = async || match client.status().await {
            Ok(status) if status.leader != 0 => Err(Status::unavailable("there is a leader")),
            other => other,
        };
        cluster.members[0].retry_until_ok(has_no_leader).await?;
    }
    let survivors = [&etcd.members[0], &subject.members[0]];
    compare_health("no leader", survivors).await?;
    // The first pass has waited for a read to time out.
    compare_health("no leader for a while", survivors).await?;
    Ok(Verdict::Passed)
}
