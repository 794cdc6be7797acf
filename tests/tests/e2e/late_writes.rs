//! A write that was reported as failed may still have been applied, but it must not be applied long
//! afterwards.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::{prefix, within};
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tokio::task::JoinSet;

/// Twice the server's request timeout, which is 6 s here.
const OUTAGE: Duration = Duration::from_secs(12);
/// How long after a reported failure the write may still be applied.
const LATE_AFTER: Duration = Duration::from_secs(3);
/// Longer than any member takes to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const PUT_INTERVAL: Duration = Duration::from_millis(50);
/// Puts sent after the old leader returns. Any writes that it still holds would be applied before
/// these finish.
const LAST_PUTS: usize = 20;

/// The outcome of a put, and when its client learned it.
struct Put {
    key: String,
    acknowledged: bool,
    ended: Instant,
}

/// Keeps sending puts to every member for `duration`.
async fn puts(cluster: &Cluster, duration: Duration) -> JoinSet<Put> {
    let clients: Vec<_> = (0..cluster.members.len()).map(|at| cluster.client(at)).collect();
    let mut puts = JoinSet::new();
    let started = Instant::now();
    for number in 0.. {
        for (at, client) in clients.iter().cloned().enumerate() {
            let key = format!("late/{at}/{number:05}");
            puts.spawn(async move {
                let acknowledged = within(REQUEST_TIMEOUT, client.put(&key, "v")).await.is_ok();
                Put { key, acknowledged, ended: Instant::now() }
            });
        }
        tokio::time::sleep(PUT_INTERVAL).await;
        if started.elapsed() > duration {
            break;
        }
    }
    puts
}

async fn run_with_leader_fault(ctx: &TestContext, fault: Fault) -> Result<()> {
    let directory = ctx.directory.join(format!("{fault:?}"));
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &directory).with_links().start().await?;
    for at in 0..3 {
        // Make the followers connect to the leader.
        cluster.client(at).put("any", "v").await?;
    }
    let leader = cluster.leader().await?;
    cluster.inject_fault(leader, fault)?;
    let mut puts = puts(&cluster, OUTAGE * u32::try_from(ctx.scale)?).await;
    let other = cluster.client((leader + 1) % 3);
    let revision = other.get("any").await.context("read from the majority")?;
    let revision = revision.header.unwrap_or_default().revision;
    let recovered = Instant::now();
    cluster.recover(leader, fault).await?;

    cluster.leader().await?;
    let client = cluster.client(leader);
    for _ in 0..LAST_PUTS {
        cluster.members[leader].retry_until_ok(async || client.put("any", "v").await).await?;
        tokio::time::sleep(PUT_INTERVAL).await;
    }
    let mut ended = Vec::new();
    while let Some(put) = puts.join_next().await {
        ended.push(put?);
    }
    cluster.wait_equal().await?;
    let rows = client.range(prefix("late/")).await?.kvs.into_iter();
    let rows: BTreeMap<_, _> = rows.map(|row| (row.key, row.mod_revision)).collect();
    let (mut acknowledged, mut late) = (0, Vec::new());
    for put in &ended {
        let applied_at = rows.get(put.key.as_bytes());
        if put.acknowledged {
            ensure!(applied_at.is_some(), "{} was acknowledged but lost", put.key);
            acknowledged += 1;
        } else if applied_at.is_some_and(|at| *at > revision) && put.ended + LATE_AFTER < recovered
        {
            late.push(format!("{} ({:.1?} after)", put.key, recovered - put.ended));
        }
    }
    let failed = ended.len() - acknowledged;
    ctx.note(format!("{fault:?}: {acknowledged} acknowledged, {failed} failed"));
    ensure!(acknowledged > 0 && failed > 0, "expected both acknowledged and failed puts");
    let count = late.len();
    ensure!(late.is_empty(), "{count} puts were applied after they failed: {late:?}");
    Ok(())
}

/// The leader is partitioned or paused, the others elect a new one, and the old leader returns.
///
/// Regression test for two ways in which it brought back old writes:
/// - It retried its own clients' proposals forever.
/// - Proposals forwarded by followers waited in its sockets. Still acting as leader, it accepted
///   them and passed them to the new leader, more than 10 s after their clients had received an
///   error (see `raft/src/transport/message_age.rs`).
pub async fn returning_leader_drops_failed_writes(ctx: TestContext) -> Result<Verdict> {
    tokio::try_join!(
        run_with_leader_fault(&ctx, Fault::Isolate),
        run_with_leader_fault(&ctx, Fault::Pause)
    )?;
    Ok(Verdict::Passed)
}
