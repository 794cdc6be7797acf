//! The client load during an upgrade. Every request must have exactly the outcome that it would
//! have without the upgrade.
//!
//! Nothing is retried. As behind a load balancer, a member is drained before it stops and used
//! again once it serves. To cover another kind of log entry, add it to one of the `Work` variants.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, POLL_INTERVAL};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::version::{HOSTILE, Version};
use crate::backups::fixture::{self, ALICE, LEASE, OVER_QUOTA, QUEUE, must_fail};

/// The pause between a client's rounds, which leaves CPU time for starting members.
const PAUSE: Duration = Duration::from_millis(25);
/// The failing procedures of the hostile module, called in rotation.
const FAULTS: [&str; 6] = ["panic", "loop", "recurse", "memory", "huge-answer", "write-and-panic"];
/// The first lease ID that the load uses.
const LEASES_FROM: i64 = 1000;

#[derive(Clone, Copy, Debug)]
enum Work {
    Keys,
    Leases,
    Queue,
    Rejections,
    Faults,
}

const WORKLOADS: [Work; 5] =
    [Work::Keys, Work::Leases, Work::Queue, Work::Rejections, Work::Faults];

struct Shared {
    /// One per member. A client holds the read lock for a round; the write lock drains the member.
    connections: Vec<RwLock<Client>>,
    alice_token: String,
    /// Completed rounds of each `Work`.
    rounds: [AtomicU64; WORKLOADS.len()],
    last_fencing_token: AtomicU64,
    stop: AtomicBool,
}

/// Running clients, one for each `Work`.
pub struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<Result<()>>,
}

impl Load {
    /// Needs the state of `version::released_cluster`. Tokens are issued once, and must be valid
    /// under every version.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let connections = cluster.members.iter().map(|it| RwLock::new(it.client()));
        let shared = Arc::new(Shared {
            connections: connections.collect(),
            alice_token: cluster.client(0).without_token().authenticate(ALICE.0, ALICE.1).await?,
            rounds: Default::default(),
            last_fencing_token: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        });
        let mut clients = JoinSet::new();
        for work in WORKLOADS {
            clients.spawn(run(shared.clone(), work));
        }
        Ok(Self { shared, clients })
    }

    /// Waits until every client has run all its variants another `times` times.
    pub async fn progress(&mut self, times: u64) -> Result<()> {
        let rounds = || self.shared.rounds.each_ref().map(|it| it.load(Ordering::Relaxed));
        let goals = rounds().map(|done| done + times * FAULTS.len() as u64);
        while rounds().iter().zip(goals).any(|(done, goal)| *done < goal) {
            if let Some(ended) = self.clients.try_join_next() {
                ended??;
                bail!("a client exited early");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Drains a member and restarts it with the given version.
    pub async fn restart(&self, cluster: &mut Cluster, at: usize, version: Version) -> Result<()> {
        let mut connection = self.shared.connections[at].write().await;
        version.restart(&mut cluster.members[at]).await?;
        *connection = cluster.client(at);
        Ok(())
    }

    /// Stops the clients, and checks that every acknowledged key exists. Returns the number of
    /// rounds.
    pub async fn stop(mut self, client: &Client) -> Result<u64> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended??;
        }
        let rounds = self.shared.rounds.each_ref().map(|it| it.load(Ordering::Relaxed));
        let (written, kept) = (rounds[Work::Keys as usize], client.range(prefix("load/")).await?);
        ensure!(
            kept.kvs.len() as u64 == written,
            "only {} of {written} keys exist",
            kept.kvs.len()
        );
        Ok(rounds.iter().sum())
    }
}

async fn run(shared: Arc<Shared>, work: Work) -> Result<()> {
    let rounds = &shared.rounds[work as usize];
    // Counted separately from the round, so that every variant reaches every member.
    let mut turn = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(PAUSE).await;
        let round = rounds.load(Ordering::Relaxed);
        turn += 1 + usize::from(round.is_multiple_of(FAULTS.len() as u64));
        let at = turn % shared.connections.len();
        let Ok(connection) = shared.connections[at].try_read() else { continue };
        let done = match work {
            Work::Keys => keys(&connection, round).await,
            Work::Leases => leases(&connection, round).await,
            Work::Queue => queue(&connection, &shared.last_fencing_token).await,
            Work::Rejections => rejections(&connection, &shared.alice_token).await,
            Work::Faults => faults(&connection, round).await,
        };
        done.with_context(|| format!("round {round} of {work:?} on member {at}"))?;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

async fn keys(client: &Client, round: u64) -> Result<()> {
    if let Some(before) = round.checked_sub(1) {
        let read = client.get(&format!("load/{before}")).await?;
        ensure!(read.count == 1, "the previous write is not visible");
    }
    client.put(&format!("load/{round}"), "value").await?;
    // prefix-quota admits these and reacts to them.
    client.put("/tenants/load/key", "value").await?;
    client.delete("/tenants/load/", "/tenants/load0").await?;
    Ok(())
}

async fn leases(client: &Client, round: u64) -> Result<()> {
    let id = LEASES_FROM + i64::try_from(round)?;
    client.grant(id, 3600).await?;
    client.put_leased("lease/key", id).await?;
    ensure!(client.keep_alive(id).await?.ttl > 0, "the lease was not renewed");
    client.revoke(id).await?;
    ensure!(client.get("lease/key").await?.count == 0, "the key outlived its lease");
    Ok(())
}

async fn queue(client: &Client, last_token: &AtomicU64) -> Result<()> {
    client.call_json(QUEUE, "push", json!({ "queue": "load", "item": "" })).await?;
    let (id, token) = fixture::take(client, "load").await?;
    ensure!(last_token.swap(token, Ordering::Relaxed) < token, "token {token} is not the highest");
    let held = |token| json!({ "queue": "load", "id": format!("{id:020}"), "token": token });
    must_fail(client.call_json(QUEUE, "finish", held(token - 1)).await, Code::Aborted)?;
    client.call_json(QUEUE, "finish", held(token)).await?;
    Ok(())
}

/// Requests rejected by the state machine, a module and the host. Each is a log entry whose outcome
/// is part of the digest.
async fn rejections(client: &Client, alice: &str) -> Result<()> {
    must_fail(client.put_leased("rejected", LEASES_FROM - 1).await, Code::NotFound)?;
    must_fail(client.grant(LEASE, 60).await, Code::FailedPrecondition)?;
    let future = pb::CompactionRequest { revision: i64::MAX, physical: false };
    must_fail(client.kv.clone().compact(future).await, Code::OutOfRange)?;
    must_fail(client.with_token(alice).put("rejected", "").await, Code::PermissionDenied)?;
    must_fail(client.put(OVER_QUOTA, "").await, Code::FailedPrecondition)?;
    must_fail(client.call_json("absent", "call", Value::Null).await, Code::NotFound)
}

async fn faults(client: &Client, round: u64) -> Result<()> {
    let fault = FAULTS[round as usize % FAULTS.len()];
    expect_module_failure(client.call_json(HOSTILE, fault, Value::Null).await.map(drop))?;
    for hook in ["admit", "react"] {
        expect_module_failure(
            client.put("/hostile/key", &format!("{hook}:panic")).await.map(drop),
        )?;
    }
    // A success resets the failure count. Ten consecutive failures would disable the module.
    let echoed = client.call_json(HOSTILE, "echo", json!(round)).await?;
    ensure!(echoed == round, "the module returned {echoed}");
    Ok(())
}

fn expect_module_failure(result: Result<(), Status>) -> Result<()> {
    match result {
        Err(status) if status.message().contains(HOSTILE) => Ok(()),
        other => bail!("expected a failure of the module: {other:?}"),
    }
}
