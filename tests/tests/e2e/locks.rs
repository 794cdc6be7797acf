//! The Lock and Election services: responses match etcd, there is one owner at a time, and a
//! disconnected client leaves no key behind.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::ResponseHeader;
use proto::v3electionpb as election;
use tests::needs_etcd;

use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec};
use tests::wait::Wait;
use tokio::task::JoinSet;
use tonic::Status;

use crate::api_compat::start_pair;
use crate::metrics::metric;

/// How long a request that must block is observed, to confirm that it does.
const BLOCKED_FOR: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(20);

/// The responses of each step, without the fields that may differ between servers.
#[derive(Default)]
struct Transcript(Vec<String>);

impl Transcript {
    fn note<T: Debug>(&mut self, step: &str, response: Result<T, Status>) {
        let text = match response {
            Ok(response) => format!("{response:?}"),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        };
        self.0.push(format!("{step}: {text}"));
    }

    /// Records a response after masking the IDs and the term in its header.
    fn response<T: Debug>(
        &mut self,
        step: &str,
        response: Result<T, Status>,
        header: impl Fn(&mut T) -> &mut Option<ResponseHeader>,
    ) -> Option<T> {
        let mut response = match response {
            Ok(response) => response,
            Err(status) => {
                self.note::<T>(step, Err(status));
                return None;
            }
        };
        if let Some(header) = header(&mut response) {
            header.cluster_id = u64::from(header.cluster_id != 0);
            header.member_id = u64::from(header.member_id != 0);
            header.raft_term = u64::from(header.raft_term != 0);
        }
        self.0.push(format!("{step}: {response:?}"));
        Some(response)
    }
}

async fn locks(log: &mut Transcript, client: &Client) -> Result<()> {
    for id in [1, 2, -26] {
        client.grant(id, 1_000).await?;
    }
    let first = client.lock("door", 1).await;
    let first = log.response("lock", first, |it| &mut it.header).context("lock a free name")?;
    log.response("again", client.lock("door", 1).await, |it| &mut it.header);
    log.response("another door", client.lock("gate", -26).await, |it| &mut it.header);
    log.response("no such lease", client.lock("door", 99).await, |it| &mut it.header);
    log.response("no name", client.lock("", 1).await, |it| &mut it.header);

    let waiting = client.clone();
    let second = tokio::spawn(async move { waiting.lock("door", 2).await });
    wait_count(client, "door/", 2).await?;
    tokio::time::sleep(BLOCKED_FOR).await;
    ensure!(!second.is_finished(), "the lock has two owners");
    log.response("unlock", client.unlock(&first.key).await, |it| &mut it.header);
    let second = tokio::time::timeout(TIMEOUT, second).await.context("the waiter is stuck")??;
    log.response("next owner", second, |it| &mut it.header);
    log.response("unlock missing key", client.unlock(b"door/1").await, |it| &mut it.header);
    log.response("unlock empty key", client.unlock(b"").await, |it| &mut it.header);

    // A waiter whose lease is revoked does not get the lock.
    let waiting = client.clone();
    let third = tokio::spawn(async move { waiting.lock("door", 1).await });
    wait_count(client, "door/", 2).await?;
    client.revoke(1).await?;
    client.revoke(2).await?;
    let third = tokio::time::timeout(TIMEOUT, third).await.context("the waiter is stuck")??;
    log.response("revoked lease", third, |it| &mut it.header);
    Ok(())
}

const PROCLAMATIONS: usize = 50;

async fn elections(log: &mut Transcript, client: &Client) -> Result<()> {
    for id in [11, 12] {
        client.grant(id, 1_000).await?;
    }
    log.response("no leader", client.election_leader("seat").await, |it| &mut it.header);
    log.response("proclaim, no key", client.proclaim(None, "x").await, |it| &mut it.header);
    log.response("resign, no key", client.resign(None).await, |it| &mut it.header);
    let won = client.campaign("seat", 11, "one").await;
    let won = log.response("campaign", won, |it| &mut it.header).context("win the election")?;
    log.response("leader", client.election_leader("seat").await, |it| &mut it.header);
    let request = election::LeaderRequest { name: "seat".into() };
    let mut observed = client.election().observe(request).await?.into_inner();
    log.response("observed", next(&mut observed).await, |it| &mut it.header);
    let proclaimed = client.proclaim(won.leader.clone(), "two").await;
    log.response("proclaim", proclaimed, |it| &mut it.header);
    log.response("observed", next(&mut observed).await, |it| &mut it.header);
    // An observer receives every proclaimed value, however quickly they follow each other.
    for number in 0..PROCLAMATIONS {
        client.proclaim(won.leader.clone(), &format!("value {number}")).await?;
    }
    for number in 0..PROCLAMATIONS {
        let kv = next(&mut observed).await?.kv.unwrap_or_default();
        ensure!(kv.value == format!("value {number}"), "expected value {number}, got {kv:?}");
    }
    log.response("again", client.campaign("seat", 11, "three").await, |it| &mut it.header);
    log.response("observed", next(&mut observed).await, |it| &mut it.header);
    log.response("no lease", client.campaign("seat", 99, "x").await, |it| &mut it.header);

    let waiting = client.clone();
    let second = tokio::spawn(async move { waiting.campaign("seat", 12, "four").await });
    wait_count(client, "seat/", 2).await?;
    tokio::time::sleep(BLOCKED_FOR).await;
    ensure!(!second.is_finished(), "the election has two leaders");
    log.response("resign", client.resign(won.leader.clone()).await, |it| &mut it.header);
    let second = tokio::time::timeout(TIMEOUT, second).await.context("no new leader")??;
    log.response("next leader", second, |it| &mut it.header);
    log.response("observed", next(&mut observed).await, |it| &mut it.header);
    let late = client.proclaim(won.leader.clone(), "late").await;
    log.response("proclaim too late", late, |it| &mut it.header);
    log.response("resign again", client.resign(won.leader).await, |it| &mut it.header);
    client.revoke(12).await?;
    log.response("revoked lease", client.election_leader("seat").await, |it| &mut it.header);
    Ok(())
}

async fn next(
    observed: &mut tonic::Streaming<election::LeaderResponse>,
) -> Result<election::LeaderResponse, Status> {
    let message = tokio::time::timeout(TIMEOUT, observed.message()).await;
    let message = message.map_err(|_| Status::unknown("timed out waiting for an observation"))?;
    message?.ok_or_else(|| Status::unknown("the stream has ended"))
}

/// Waits until exactly `count` keys have the prefix `below`.
async fn wait_count(client: &Client, below: &str, count: i64) -> Result<()> {
    let wait = Wait::new(&format!("{count} keys are under {below}")).at_most(TIMEOUT);
    wait.until(async || Ok(client.range(prefix(below)).await?.count == count)).await
}

/// Both servers return the same responses for the same steps, including header revisions and
/// errors.
pub async fn responses_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let transcript = async |cluster: &Cluster| {
        let (mut log, client) = (Transcript::default(), cluster.client(0));
        locks(&mut log, &client).await?;
        elections(&mut log, &client).await?;
        anyhow::Ok(log.0)
    };
    let [etcd, subject] = start_pair(&ctx, 1, &[]).await?;
    let (etcd, subject) = tokio::try_join!(transcript(&etcd), transcript(&subject))?;
    for (etcd, subject) in etcd.iter().zip(&subject) {
        ensure!(etcd == subject, "responses differ:\n  etcd: {etcd}\n  here: {subject}");
    }
    ctx.note(format!("{} steps", etcd.len()));
    Ok(Verdict::Passed)
}

const OWNERS: i64 = 12;
const TURNS: u64 = 15;

/// Many clients on all members contend for one lock. It never has two owners, and no client
/// starves.
pub async fn one_owner_at_a_time(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let inside = Arc::new(AtomicU64::new(0));
    let mut owners = JoinSet::new();
    for owner in 1..=OWNERS {
        let at = owner as usize % 3;
        let client = cluster.client(at);
        let inside = inside.clone();
        owners.spawn(async move {
            client.grant(owner, 1_000).await?;
            for _ in 0..TURNS {
                let held = client.lock("one", owner).await?;
                let others = inside.fetch_add(1, Ordering::SeqCst);
                client.put("turn", &owner.to_string()).await?;
                inside.fetch_sub(1, Ordering::SeqCst);
                if others != 0 {
                    return Err(Status::internal("the lock has two owners"));
                }
                client.unlock(&held.key).await?;
            }
            Ok(())
        });
    }
    while let Some(owner) = owners.join_next().await {
        owner??;
    }
    ensure!(cluster.client(0).range(prefix("one/")).await?.count == 0, "lock keys remain");
    ctx.note(format!("{} turns", OWNERS as u64 * TURNS));
    Ok(Verdict::Passed)
}

const WAITERS: usize = 5_000;
const BATCH_SIZE: usize = 500;

/// Thousands of Lock calls wait on one connection, and the owner unlocks on the same connection.
/// Regression test for two bugs:
/// - With 4,096 streams open, the Unlock call was never sent.
/// - After the unlock, all waiters checked for ownership at once. Those above the queue limit were
///   rejected, and one rejection deleted the key that all of them shared.
pub async fn unlock_works_with_thousands_of_waiters(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for id in [1, 2] {
        client.grant(id, 1_000).await?;
    }
    let owned = client.lock("door", 1).await?;
    let before = cluster.members[0].resident_bytes()?;
    let mut waiting = JoinSet::new();
    while waiting.len() < WAITERS {
        // Start the calls in batches, so that each wait has a short timeout.
        for _ in 0..BATCH_SIZE {
            // All calls with the same lease share one key.
            let client = client.clone();
            waiting.spawn(async move { client.lock("door", 2).await });
        }
        let address = &cluster.members[0].address;
        let watchers = async || metric(address, "etcd_debugging_mvcc_watcher_total").await;
        let wait = Wait::new(&format!("{} calls wait", waiting.len())).at_most(TIMEOUT);
        wait.until(async || Ok(watchers().await? >= waiting.len() as f64)).await?;
    }
    let each = cluster.members[0].resident_bytes()?.saturating_sub(before) / WAITERS as u64;
    ctx.note(format!("{WAITERS} calls wait, {each} bytes each"));
    tokio::time::timeout(TIMEOUT, client.unlock(&owned.key))
        .await
        .context("Unlock timed out")??;
    while let Some(locked) = waiting.join_next().await {
        ensure!(locked??.key == b"door/2"[..], "wrong lock key");
    }
    Ok(Verdict::Passed)
}

/// A client that cancels its wait leaves no key behind. The key of a dead owner is deleted when its
/// lease expires.
pub async fn disconnected_clients_leave_no_keys(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for (id, ttl) in [(1, 3), (2, 1_000), (3, 1_000)] {
        client.grant(id, ttl).await?;
    }
    client.lock("door", 1).await?;
    client.campaign("seat", 1, "one").await?;
    let (waiting, candidate) = (client.clone(), client.clone());
    let waiting = tokio::spawn(async move { waiting.lock("door", 2).await });
    let candidate = tokio::spawn(async move { candidate.campaign("seat", 2, "two").await });
    wait_count(&client, "door/", 2).await?;
    wait_count(&client, "seat/", 2).await?;
    waiting.abort();
    candidate.abort();
    wait_count(&client, "door/", 1).await?;
    wait_count(&client, "seat/", 1).await?;
    // The first owner stops renewing, so its lease expires and the next client takes over.
    let door = tokio::time::timeout(TIMEOUT, client.lock("door", 3)).await;
    door.context("take the lock of a dead owner")??;
    let seat = tokio::time::timeout(TIMEOUT, client.campaign("seat", 3, "three")).await;
    seat.context("succeed a dead leader")??;
    Ok(Verdict::Passed)
}
