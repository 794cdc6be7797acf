//! Tests in which members are killed, paused or left to lag while clients write.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, within};
use tests::cluster::{Cluster, ClusterSpec};
use tests::load::{Ledger, Tally};
use tonic::Status;

use crate::membership::{got_snapshot, wait_until_purged, with_short_log};

const ROUNDS: u64 = 9;
const WRITERS: usize = 24;
/// Acknowledged puts between two faults.
const PUTS_BETWEEN: u64 = 150;
/// The client timeout for a request that a member cannot serve. It exceeds etcd's request timeout
/// (5 s plus two election timeouts).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// Stops the load, checks the acknowledged writes, and waits until all members have the same state.
async fn settle(ctx: &TestContext, cluster: &Cluster, ledger: Ledger) -> Result<Tally> {
    let tally = ledger.stop_and_audit(&cluster.client(0)).await?;
    let revision = cluster.wait_equal().await?;
    ctx.note(format!("seed {}, {tally:?}, equal at revision {revision}", ctx.seed));
    Ok(tally)
}

/// Repeatedly kills a random member, the leader, or all members under load.
pub async fn kills_under_load_lose_no_writes(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 500);
    let mut cluster = plan.start().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let ledger = Ledger::start("kills", &cluster.addresses(), WRITERS);
    for round in 0..ROUNDS * ctx.scale {
        ledger.wait_progress(PUTS_BETWEEN).await?;
        let victims = match round % 3 {
            0 => vec![random.random_range(0..3)],
            1 => vec![cluster.leader().await?],
            _ => vec![0, 1, 2],
        };
        victims.iter().for_each(|&at| cluster.members[at].kill());
        let down = Duration::from_millis(random.random_range(0..800));
        tokio::time::sleep(down).await;
        for at in victims {
            cluster.members[at].spawn()?;
        }
        cluster.wait_ready().await?;
    }
    ledger.wait_progress(PUTS_BETWEEN).await?;
    settle(&ctx, &cluster, ledger).await?;
    Ok(Verdict::Passed)
}

/// Repeatedly kills a single member, whose disk holds the only copy of acknowledged writes.
pub async fn single_member_survives_kills(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("snapshot-count", 500);
    let mut cluster = plan.start().await?;
    let ledger = Ledger::start("one", &cluster.addresses(), WRITERS);
    for _ in 0..ROUNDS * ctx.scale {
        ledger.wait_progress(PUTS_BETWEEN).await?;
        cluster.members[0].kill();
        cluster.members[0].start().await?;
    }
    ledger.wait_progress(PUTS_BETWEEN).await?;
    settle(&ctx, &cluster, ledger).await?;
    Ok(Verdict::Passed)
}

/// A five-member cluster stays available after losing two members, including the leader.
pub async fn five_members_tolerate_two_failures(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 5, &ctx.directory).start().await?;
    let ledger = Ledger::start("five", &cluster.addresses(), WRITERS);
    ledger.wait_progress(PUTS_BETWEEN).await?;
    let leader = cluster.leader().await?;
    let victims = [leader, (leader + 1) % 5];
    victims.iter().for_each(|&at| cluster.members[at].kill());
    ledger.wait_progress(PUTS_BETWEEN).await?;
    for at in victims {
        cluster.members[at].spawn()?;
    }
    cluster.wait_ready().await?;
    settle(&ctx, &cluster, ledger).await?;
    Ok(Verdict::Passed)
}

/// One round of concurrent puts to a minority: 48 MiB in total. All of them fail before the next
/// round.
const LATE_PUTS: usize = 1_024;
const LATE_VALUE_BYTES: usize = 48 << 10;
/// All rounds together stay below the limit on pending proposals, which would hide a leak.
const LATE_ROUNDS: usize = 4;

/// One member of three rejects writes and linearizable reads, serves serializable reads, and
/// recovers when a second member returns. Rejected writes must be dropped, not kept in memory and
/// applied later.
pub async fn minority_rejects_writes(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    cluster.client(0).put("k", "before").await?;
    cluster.wait_equal().await?;
    let alone = cluster.leader().await?;
    let others = [(alone + 1) % 3, (alone + 2) % 3];
    others.iter().for_each(|&at| cluster.members[at].kill());

    let client = cluster.client(alone);
    let write = within(REQUEST_TIMEOUT, client.put("k", "refused"));
    let read = within(REQUEST_TIMEOUT, client.get("k"));
    let (write, read) = tokio::join!(write, read);
    for (what, error) in [("write", write.err()), ("linearizable read", read.err())] {
        let status = error.with_context(|| format!("a minority served a {what}"))?;
        ctx.note(format!("{what}: {:?}, {}", status.code(), status.message()));
        ensure!(is_quorum_loss_error(&status), "a {what} was rejected with {status}");
    }
    let stale = client.get_serializable("k").await?;
    ensure!(
        stale.kvs.first().is_some_and(|kv| kv.value == "before"),
        "a serializable read: {stale:?}"
    );

    let unproposed = send_rejected_puts(&client).await?;
    ensure!(unproposed > 0, "no put failed with a retryable error");
    // Leaked puts would raise the peak in every round. Fragmentation raises it only in some.
    let mut is_flat = !ctx.is_instar();
    for _ in 0..LATE_ROUNDS {
        let before = cluster.members[alone].peak_resident_bytes()?;
        send_rejected_puts(&client).await?;
        let grown = cluster.members[alone].peak_resident_bytes()?.saturating_sub(before);
        ctx.note(format!(
            "peak memory grew by {} MiB after {LATE_PUTS} more rejected puts",
            grown >> 20
        ));
        is_flat |= grown < (LATE_PUTS * LATE_VALUE_BYTES / 2) as u64;
        if is_flat {
            break;
        }
    }
    ensure!(is_flat, "rejected puts are kept in memory");

    cluster.members[others[0]].start().await?;
    let put = cluster.members[alone].retry_until_ok(async || client.put("k", "after").await);
    put.await?;
    cluster.members[others[1]].start().await?;
    cluster.wait_equal().await?;
    let late = client.range(tests::client::prefix("late/")).await?;
    ensure!(late.kvs.is_empty(), "{} rejected puts were applied later", late.kvs.len());
    Ok(Verdict::Passed)
}

/// Sends many concurrent puts, all of which must fail. Returns how many were reported as never
/// proposed.
async fn send_rejected_puts(client: &Client) -> Result<usize> {
    let value = "v".repeat(LATE_VALUE_BYTES);
    let puts = (0..LATE_PUTS).map(|at| {
        let (client, value) = (client.clone(), value.clone());
        tokio::spawn(async move {
            within(REQUEST_TIMEOUT, client.put(&format!("late/{at}"), &value)).await
        })
    });
    let mut unproposed = 0;
    for put in puts.collect::<Vec<_>>() {
        let status = put.await?.err().context("a minority accepted a put")?;
        ensure!(is_quorum_loss_error(&status), "a put was rejected with {status}");
        unproposed += usize::from(was_never_proposed(&status));
    }
    Ok(unproposed)
}

/// Whether this is etcd's error for a write that found no leader. The Go client retries it
/// automatically, which hides a short quorum loss from the application.
fn was_never_proposed(status: &Status) -> bool {
    (status.code(), status.message())
        == (tonic::Code::DeadlineExceeded, "context deadline exceeded")
}

/// Whether this is one of etcd's errors for a lost quorum: a timeout, or no leader.
fn is_quorum_loss_error(status: &Status) -> bool {
    if was_never_proposed(status) {
        return true;
    }
    let texts =
        ["etcdserver: request timed out", "etcdserver: no leader", "etcdserver: leader changed"];
    status.code() == tonic::Code::Unavailable
        && texts.iter().any(|text| status.message().starts_with(text))
}

/// A paused follower catches up. A paused leader is replaced, and serves no stale reads when it
/// resumes.
pub async fn paused_members_serve_no_stale_reads(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let ledger = Ledger::start("paused", &cluster.addresses(), WRITERS);
    for round in 0..2 * ctx.scale {
        let leader = cluster.leader().await?;
        let at = if round % 2 == 0 { (leader + 1) % 3 } else { leader };
        ledger.wait_progress(PUTS_BETWEEN).await?;
        cluster.members[at].pause()?;
        let awake = cluster.client((at + 1) % 3);
        ledger.wait_progress(PUTS_BETWEEN).await?;
        let value = format!("round {round}");
        let put =
            cluster.members[(at + 1) % 3].retry_until_ok(async || awake.put("k", &value).await);
        put.await?;
        cluster.members[at].resume()?;
        let woken = cluster.client(at);
        let read = cluster.members[at].retry_until_ok(async || woken.get("k").await).await?;
        ensure!(
            read.kvs.first().is_some_and(|kv| kv.value == value),
            "stale: {read:?}, not {value}"
        );
    }
    settle(&ctx, &cluster, ledger).await?;
    Ok(Verdict::Passed)
}

/// The number of puts that the lagging member misses. The others keep far fewer log entries.
const MISSED_PUTS: u64 = 8_000;

/// A member that lags beyond the other members' logs receives a snapshot, even under load.
pub async fn lagging_member_receives_snapshot(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = with_short_log(&ctx, 3).start().await?;
    let behind = (cluster.leader().await? + 1) % 3;
    let last_index = cluster.client(behind).status().await?.raft_index;
    cluster.members[behind].kill();
    let mut up = cluster.addresses();
    up.remove(behind);
    let ledger = Ledger::start("missed", &up, 64);
    ledger.wait_progress(MISSED_PUTS).await?;
    wait_until_purged(&cluster, behind, last_index).await?;
    cluster.members[behind].start().await?;
    let client = cluster.client(behind);
    cluster.members[behind].retry_until_ok(async || client.get("any").await).await?;
    ledger.wait_progress(PUTS_BETWEEN).await?;
    settle(&ctx, &cluster, ledger).await?;
    ensure!(got_snapshot(&cluster.members[behind].log()), "the member received no snapshot");
    // Restart from the installed snapshot.
    cluster.members[behind].kill();
    cluster.members[behind].start().await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A transaction that deletes a key and then puts it with `ignore_value` crashes etcd 3.7.5, again
/// on every restart. Instar responds and keeps running.
pub async fn txn_that_crashes_etcd_is_handled(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    client.put("k", "v").await?;
    let delete = pb::DeleteRangeRequest {
        key: "a".into(),
        range_end: b"\0"[..].into(),
        ..Default::default()
    };
    let put = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let ops = [Request::RequestDeleteRange(delete), Request::RequestPut(put)];
    let success = ops.map(|request| pb::RequestOp { request: Some(request) }).into();
    let response = client.txn_of(success).await;
    ctx.note(format!("response: {:?}", response.as_ref().map_err(Status::message)));
    let started = Instant::now();
    client.put("k", "still here").await.context("put after the transaction")?;
    ensure!(started.elapsed() < REQUEST_TIMEOUT, "the put took {:?}", started.elapsed());
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    client.get("k").await.context("get after a restart")?;
    Ok(Verdict::Passed)
}
