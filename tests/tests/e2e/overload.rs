//! Clients with heavy loads, and what other clients notice of them. The cases check order and
//! outcomes. The `neighbours` benchmark measures times.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use h2::client::ResponseFuture;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::wait;
use tokio::task::JoinSet;
use tonic::Code;

use crate::metrics::metric;
use crate::raw;

const PASSWORD: &str = "password";
const LARGE: &str = "/large/";
const SMALL: &str = "/small/";
const SMALL_KEYS: usize = 5;
const PUTS_PER_TXN: usize = 100;
const WAITING_LISTS: &str = r#"instar_scheduler_waiting_requests{class="large",queue="reads"}"#;
const DROPPED_LISTS: &str = r#"instar_scheduler_dropped_total{class="large",queue="reads"}"#;
const RESPONSE_BYTES: &str = "instar_scheduler_response_bytes";

fn spec(ctx: &TestContext) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, 1, &ctx.directory)
}

async fn fill(client: &Client, prefix: &str, keys: usize, value_bytes: usize) -> Result<()> {
    for first in (0..keys).step_by(PUTS_PER_TXN) {
        let put = |key| put_op(&format!("{prefix}{key:05}"), &format!("{key:value_bytes$}"));
        client.txn_of((first..keys.min(first + PUTS_PER_TXN)).map(put).collect()).await?;
    }
    Ok(())
}

/// Enables authentication with the users `heavy` and `light`, of which the first has the role
/// `batch` too. Returns their tokens.
async fn two_users(cluster: &Cluster) -> Result<(String, String)> {
    let client = cluster.client(0);
    let mut auth = client.auth.clone();
    auth.role_add(pb::AuthRoleAddRequest { name: "batch".into() }).await?;
    for user in ["root", "heavy", "light"] {
        client.add_user(user, PASSWORD).await?;
    }
    for (user, role) in [("heavy", "root"), ("heavy", "batch"), ("light", "root")] {
        let (user, role) = (user.to_owned(), role.to_owned());
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await?;
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let heavy = client.authenticate("heavy", PASSWORD).await?;
    Ok((heavy, client.authenticate("light", PASSWORD).await?))
}

/// Sends ranges of a prefix on a new connection, and reads none of the responses.
async fn send_ranges(
    address: &str,
    token: Option<&str>,
    name: &str,
    count: usize,
) -> Result<Vec<ResponseFuture>> {
    let (mut sender, mut responses) = (raw::h2_connect(address).await?, Vec::new());
    for _ in 0..count {
        let mut request = raw::grpc_request(address, "/etcdserverpb.KV/Range")?;
        if let Some(token) = token {
            request.headers_mut().insert("token", token.parse()?);
        }
        sender = sender.ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(raw::framed(&prefix(name).encode_to_vec()), true)?;
        responses.push(response);
    }
    Ok(responses)
}

/// Reads a response to `send_ranges`, and returns its number of keys.
async fn keys_in(response: ResponseFuture) -> Result<usize> {
    let (head, mut body) = response.await?.into_parts();
    ensure!(!head.headers.contains_key("grpc-status"), "the range failed: {:?}", head.headers);
    let mut message = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        message.extend_from_slice(&chunk);
    }
    Ok(pb::RangeResponse::decode(message.get(5..).context("no message")?)?.kvs.len())
}

/// The member is paused while the reads are sent, so that they arrive at once.
pub async fn burst_of_small_reads_is_served(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = spec(&ctx).start().await?;
    fill(&cluster.client(0), SMALL, SMALL_KEYS, 100).await?;
    let member = &mut cluster.members[0];
    member.pause()?;
    let mut responses = Vec::new();
    // The kernel accepts only so many connections for a paused process.
    for _ in 0..100 {
        responses.extend(send_ranges(&member.address, None, SMALL, 32).await?);
    }
    member.resume()?;
    let keys = try_join_all(responses.into_iter().map(keys_in)).await?;
    ensure!(keys == [SMALL_KEYS; 3_200], "a read is incomplete");
    ensure!(metric(&member.address, "instar_scheduler_refused_total").await? == 0.0);
    Ok(Verdict::Passed)
}

/// A small read of the same user passes by its class, and a list of another user by its share.
pub async fn light_requests_overtake_queued_lists(ctx: TestContext) -> Result<Verdict> {
    const KEYS: usize = 10_000;
    const LISTS: usize = 256;
    let cluster = spec(&ctx).start().await?;
    let (client, address) = (cluster.client(0), &cluster.members[0].address);
    fill(&client, LARGE, KEYS, 10).await?;
    fill(&client, SMALL, SMALL_KEYS, 10).await?;
    let (heavy, light) = two_users(&cluster).await?;
    let mut lists = Vec::new();
    for _ in 0..LISTS / 4 {
        lists.extend(send_ranges(address, Some(&heavy), LARGE, 4).await?);
    }
    let mut heads: JoinSet<_> =
        lists.into_iter().map(|list| async { list.await.map(drop) }).collect();
    heads.join_next().await.context("no list")???;
    let (same_user, other_user) = (client.with_token(&heavy), client.with_token(&light));
    let (small, large) =
        tokio::try_join!(same_user.range(prefix(SMALL)), other_user.range(prefix(LARGE)))?;
    ensure!((small.kvs.len(), large.kvs.len()) == (SMALL_KEYS, KEYS));
    let answered = 1 + std::iter::from_fn(|| heads.try_join_next()).count();
    ctx.note(format!("{answered} of {LISTS} lists were answered first"));
    ensure!(answered < LISTS * 3 / 4, "the requests waited for {answered} of {LISTS} lists");
    heads.join_all().await.into_iter().collect::<Result<(), _>>()?;
    Ok(Verdict::Passed)
}

/// Responses that nobody reads fill their user's share of the memory budget, on any number of
/// connections.
pub async fn unread_lists_delay_only_their_clients_lists(ctx: TestContext) -> Result<Verdict> {
    const KEYS: usize = 300;
    const VALUE_BYTES: usize = 10_000;
    const CONNECTIONS: usize = 100;
    /// The share, and the reads that were running when it was reached.
    const MOST_BYTES: usize = (128 << 20) + 17 * KEYS * VALUE_BYTES;
    let cluster = spec(&ctx).start().await?;
    let (client, address) = (cluster.client(0), &cluster.members[0].address);
    fill(&client, LARGE, KEYS, VALUE_BYTES).await?;
    fill(&client, SMALL, SMALL_KEYS, 10).await?;
    let (heavy, light) = two_users(&cluster).await?;
    let mut unread = Vec::new();
    for _ in 0..CONNECTIONS {
        unread.extend(send_ranges(address, Some(&heavy), LARGE, 1).await?);
    }
    wait::until("the share is full", async || {
        let is_full = metric(address, RESPONSE_BYTES).await? >= (128 << 20) as f64;
        Ok(is_full && metric(address, WAITING_LISTS).await? > 0.0)
    })
    .await?;

    let (heavy, light) = (client.with_token(&heavy), client.with_token(&light));
    ensure!(heavy.range(prefix(SMALL)).await?.kvs.len() == SMALL_KEYS);
    heavy.put("leader", "me").await?;
    ensure!(light.range(prefix(LARGE)).await?.kvs.len() == KEYS);
    let late = async || {
        let mut request = tonic::Request::new(prefix(LARGE));
        request.set_timeout(Duration::from_millis(200));
        ensure!(heavy.kv.clone().range(request).await.is_err(), "a list exceeded the share");
        Ok(metric(address, DROPPED_LISTS).await? > 0.0)
    };
    wait::until("a list is dropped at its deadline", late).await?;
    let bytes = metric(address, RESPONSE_BYTES).await?;
    ensure!(bytes <= MOST_BYTES as f64, "{bytes} bytes of responses are held");

    let last = unread.pop().context("no list")?;
    drop(unread);
    ensure!(keys_in(last).await? == KEYS);
    wait::until("the budget is free", async || Ok(metric(address, RESPONSE_BYTES).await? == 0.0))
        .await?;
    Ok(Verdict::Passed)
}

/// All connections have one address, and so are one client.
pub async fn slow_connection_holds_up_only_itself(ctx: TestContext) -> Result<Verdict> {
    const HUGE: &str = "/huge/";
    const MEGABYTES: usize = 70;
    let cluster = spec(&ctx).start().await?;
    let (client, address) = (cluster.client(0), &cluster.members[0].address);
    let megabyte = "v".repeat(1_000_000);
    for number in 0..MEGABYTES {
        client.put(&format!("{HUGE}{number}"), &megabyte).await?;
    }
    fill(&client, LARGE, 1_000, 1_000).await?;
    let unread = send_ranges(address, None, HUGE, 4).await?;
    let are_held = async || Ok(metric(address, RESPONSE_BYTES).await? >= 2e6 * MEGABYTES as f64);
    wait::until("two lists are held", are_held).await?;

    ensure!(client.range(prefix(LARGE)).await?.kvs.len() == 1_000);
    let read = pb::request_op::Request::RequestRange(prefix(LARGE));
    client.txn_of(vec![pb::RequestOp { request: Some(read) }, put_op("seen", "")]).await?;
    ensure!(client.range(prefix(HUGE)).await?.kvs.len() == MEGABYTES);
    // Had those requests waited, the server would have reset the lists after a minute.
    ensure!(try_join_all(unread.into_iter().map(keys_in)).await? == [MEGABYTES; 4]);
    Ok(Verdict::Passed)
}

pub async fn leaked_connections_leave_descriptors_for_peers(ctx: TestContext) -> Result<Verdict> {
    const OPEN_FILES: usize = 400;
    let mut cluster = spec(&ctx).prepare()?;
    let member = &mut cluster.members[0];
    let script = format!(r#"ulimit -n {OPEN_FILES} && exec "$0" "$@""#);
    let server = std::mem::replace(&mut member.binary, "/bin/sh".into());
    member.flags.splice(..0, ["-c".to_owned(), script, server.display().to_string()]);
    member.start().await?;
    let client = member.client();
    client.put("key", "before").await?;
    let mut leaked = Vec::new();
    for _ in 0..OPEN_FILES {
        leaked.push(tokio::net::TcpStream::connect(&member.address).await?);
    }
    member.wait_logged("rejected a client: too many connections").await?;

    let peer_address = member.peer_url().replace("http://", "");
    ensure!(raw::http(&peer_address, "GET", "/version").await?.status.contains("200"));
    client.maintenance.clone().defragment(pb::DefragmentRequest {}).await?;
    ensure!(!member.log().contains("(os error 24)"), "it ran out of descriptors");
    Ok(Verdict::Passed)
}

/// Large reads are interrupted, repeated and run in slices. Small pages are none of that.
pub async fn large_reads_return_what_small_ones_do(ctx: TestContext) -> Result<Verdict> {
    const KEYS: usize = 4_000;
    let cluster = spec(&ctx).start().await?;
    let client = cluster.client(0);
    fill(&client, LARGE, KEYS, 300).await?;
    let written = client.put("/large/00777", &"v".repeat(1_000_000)).await?;
    let revision = written.header.context("no header")?.revision;
    client.delete("/large/001", "/large/002").await?;
    let old = pb::RangeRequest { revision, ..prefix(LARGE) };
    let mut expected = Vec::new();
    for first in (0..KEYS).step_by(50) {
        let key = format!("{LARGE}{first:05}").into();
        expected
            .extend(client.range(pb::RangeRequest { key, limit: 50, ..old.clone() }).await?.kvs);
    }
    ensure!(expected.len() == KEYS);
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Value.into());
    let sorted = pb::RangeRequest { sort_order, sort_target, ..old.clone() };
    let mut by_value = expected.clone();
    by_value.sort_by(|a, b| b.value.cmp(&a.value));
    let reads = [(old, &expected), (sorted, &by_value)].into_iter().cycle().take(40);
    let check = async |(request, expected): (pb::RangeRequest, &Vec<_>)| {
        let found = client.range(request).await?;
        ensure!(found.kvs == *expected && found.count == KEYS as i64, "a list differs");
        Ok(())
    };
    try_join_all(reads.map(check)).await?;
    Ok(Verdict::Passed)
}

pub async fn rate_limit_delays_only_its_users(ctx: TestContext) -> Result<Verdict> {
    const PUTS: usize = 200;
    let cluster = spec(&ctx).flag("client-limits", "role:batch:rate=1").start().await?;
    let client = cluster.client(0);
    client.grant(1, 1_000).await?;
    let (heavy, light) = two_users(&cluster).await?;
    let (heavy, light) = (client.with_token(&heavy), client.with_token(&light));
    let put = async |client: &Client, key: String, timeout| {
        let mut request =
            tonic::Request::new(pb::PutRequest { key: key.into(), ..Default::default() });
        request.set_timeout(timeout);
        client.kv.clone().put(request).await.map(drop).map_err(|status| status.code())
    };
    let limited =
        (0..PUTS).map(|key| put(&heavy, format!("heavy/{key}"), Duration::from_millis(500)));
    let free = (0..PUTS).map(|key| put(&light, format!("light/{key}"), Duration::from_secs(60)));
    let renewals = try_join_all((0..PUTS).map(|_| heavy.keep_alive(1)));
    let (limited, free, renewals) = tokio::join!(join_all(limited), join_all(free), renewals);
    ensure!(free == [Ok(()); PUTS] && renewals?.iter().all(|renewal| renewal.ttl > 0));
    // tonic reports its own timeout as a cancellation.
    let is_delayed =
        |it: &&Result<_, _>| matches!(it, Err(Code::DeadlineExceeded | Code::Cancelled));
    ensure!(limited.iter().filter(is_delayed).count() > PUTS / 2, "{limited:?}");
    // Its turn comes, because the puts that timed out have left the queue without running.
    let stored = heavy.range(prefix("heavy/")).await?.count as usize;
    ensure!(stored < PUTS / 2, "{stored} puts were stored");
    Ok(Verdict::Passed)
}

pub async fn concurrent_backups_wait_for_their_turn(ctx: TestContext) -> Result<Verdict> {
    let cluster = spec(&ctx).start().await?;
    let client = cluster.client(0);
    fill(&client, LARGE, 200, 10_000).await?;
    let backup = async |_| {
        let mut stream =
            client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await?.into_inner();
        let mut bytes = 0;
        while let Some(message) = stream.message().await? {
            bytes += message.blob.len();
        }
        ensure!(bytes > 200 * 10_000, "a backup has only {bytes} bytes");
        Ok(())
    };
    try_join_all((0..12).map(backup)).await?;
    Ok(Verdict::Passed)
}
