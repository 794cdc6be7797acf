//! The checks of a cluster without faults: every member serves, all have the same state, their
//! logs are short, the environment is the newest, and the right one leads.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use instar_config::limits;
use proto::etcdserverpb as pb;
use proto::instar::v1::UpgradeStatusRequest;
use tests::client::{Client, everything, within};
use tests::watching::WatchStream;
use tokio::time::sleep;
use tonic::Status;

use crate::plan::{Fault, Work};
use crate::work::membership::Deployment;
use crate::work::{Actor, RECOVERY_TIMEOUT, REQUEST_TIMEOUT, member_hosts};
use crate::world::{HOST_NAMES, world};

const RETRY_DELAY: Duration = Duration::from_millis(100);
const KEY: &str = "probe";

/// Waits until every member is a voter or a replica and serves, and the membership can be changed.
pub async fn wait_for_service(
    actor: &mut Actor,
    deployment: &mut Deployment,
    since: Duration,
) -> Result<()> {
    loop {
        let members = deployment.reconcile(actor).await?;
        let probes = members.iter().map(async |(host, member)| {
            let client = actor.client(*host);
            let probe = async {
                if member.is_learner && !is_replica(&client, member.id).await? {
                    let voter = members.iter().find(|(_, member)| !member.is_learner);
                    actor.client(voter.map_or(*host, |it| it.0)).member_promote(member.id).await?;
                }
                use_every_service(&client).await
            };
            let probed = within(4 * REQUEST_TIMEOUT, probe).await;
            probed.map_err(|error| {
                format!("{} does not serve: {}", HOST_NAMES[*host], error.message())
            })
        });
        let mut result = try_join_all(probes).await.map(drop);
        if let (Ok(()), Some((host, member))) = (&result, members.first()) {
            let client = actor.client(*host);
            let update = client.member_update(member.id, member.peer_ur_ls.clone());
            let updated = within(REQUEST_TIMEOUT, update).await.map(drop);
            result =
                updated.map_err(|error| format!("the membership is stuck: {}", error.message()));
        }
        match result {
            Ok(()) => return Ok(()),
            Err(_) if actor.now() < since + RECOVERY_TIMEOUT => sleep(RETRY_DELAY).await,
            Err(reason) => bail!("{RECOVERY_TIMEOUT:?} after the last fault, {reason}"),
        }
    }
}

async fn is_replica(client: &Client, id: u64) -> Result<bool, Status> {
    let mut replicas =
        client.cluster_status().await?.members.into_iter().filter(|it| it.is_replica);
    Ok(replicas.any(|it| it.member.is_some_and(|member| member.id == id)))
}

async fn use_every_service(client: &Client) -> Result<(), Status> {
    let lease = client.grant(0, 60).await?.id;
    client.keep_alive(lease).await?;
    client.revoke(lease).await?;
    let start_revision = client.put(KEY, "").await?.header.unwrap_or_default().revision;
    client.get(KEY).await?;
    let watch = pb::WatchCreateRequest { key: KEY.into(), start_revision, ..Default::default() };
    let stream = WatchStream::open_with(client, watch, false, true).await?;
    let event = stream.wait("an event", |log| log.events(0) > 0).await;
    event.map_err(|error| Status::unavailable(error.to_string()))
}

/// What a member reports about its state.
#[derive(Debug, PartialEq)]
struct Summary {
    applied_index: u64,
    hash: u32,
    history_hash: u32,
    /// Read through the derived tables, which the hashes do not cover.
    keys: Vec<proto::mvccpb::KeyValue>,
}

async fn summary(mut client: Client) -> Result<Summary, Status> {
    let before = client.status().await?;
    let hash = client.maintenance.hash(pb::HashRequest {}).await?.into_inner().hash;
    let history_hash = client.hash_kv(0).await?.hash;
    let keys = client.range(pb::RangeRequest { keys_only: true, ..everything() }).await?.kvs;
    let pb::StatusResponse { raft_applied_index: applied_index, errors, .. } =
        client.status().await?;
    if before.raft_applied_index != applied_index {
        return Err(Status::unavailable("entries are still being applied"));
    }
    // Damage may be found long after its fault, and is then repaired.
    if !errors.is_empty() {
        return Err(Status::unavailable(format!("a member reports {errors:?}")));
    }
    Ok(Summary { applied_index, hash, history_hash, keys })
}

/// Checks that the members, once they are idle, have the same state and no alarm.
pub async fn check_states(actor: &mut Actor) -> Result<()> {
    let clients: Vec<Client> = member_hosts().map(|host| actor.client(host)).collect();
    let read_all = async |_| {
        let summaries = try_join_all(clients.iter().cloned().map(summary)).await?;
        if summaries.windows(2).all(|pair| pair[0].applied_index == pair[1].applied_index) {
            Ok(summaries)
        } else {
            Err(Status::unavailable("the applied indices differ"))
        }
    };
    let summaries = actor.retry("read all members at one index", read_all).await?;
    for (summary, host) in summaries.iter().zip(member_hosts()) {
        let (name, first) = (HOST_NAMES[host], &summaries[0]);

        ensure!(summary.keys == first.keys, "{name} has other keys than the first member");
        ensure!(summary == first, "{name} has another hash than the first member");
    }
    Ok(())
}

/// Checks that each log gets short. A leader keeps it for a while after it has sent a snapshot.
pub async fn check_logs(actor: &Actor) -> Result<()> {
    let (deadline, limit) = (actor.now() + RECOVERY_TIMEOUT, world().plan.log_entries());
    for member in member_hosts().map(|host| &world().members[host]) {
        loop {
            let log =
                member.log_state().with_context(|| format!("the log of {}", member.name()))?;
            let purged = log.purged.map_or(0, |(index, _)| index);
            let entries = log.last_index.unwrap_or(purged) - purged;
            if entries <= limit {
                break;
            }
            let name = member.name();
            ensure!(actor.now() < deadline, "{name} keeps {entries} log entries, above {limit}");
            sleep(Duration::from_secs(1)).await;
        }
    }
    Ok(())
}

/// A cluster is either new, or its operator has finalised the upgrade.
pub async fn check_environment(actor: &mut Actor) -> Result<()> {
    let host = actor.any_host();
    let client = actor.upgrade_client(host);
    let ask = async |_| client.clone().status(UpgradeStatusRequest {}).await;
    let status = actor.retry_on(&[host], "read the environment", ask).await?.into_inner();
    ensure!(status.finalised, "the cluster has the environment {:?}", status.environment);
    Ok(())
}

/// Checks that a voter of the highest priority gets to lead, unless an operator may have chosen
/// another.
pub async fn check_leader(actor: &mut Actor) -> Result<()> {
    let plan = &world().plan;
    let is_moved = plan.has(Work::Maintenance) || plan.faults.contains(&Fault::SlowCpuAndTransfer);
    if plan.placements.is_empty() || is_moved {
        return Ok(());
    }
    let members = actor.retry("list the members", async |client| client.members().await).await?;
    let is_voter =
        |host: &usize| members.iter().any(|it| it.name == HOST_NAMES[*host] && !it.is_learner);
    let priority = |host: usize| plan.placements[host].1;
    let highest = member_hosts().filter(is_voter).map(priority).max();
    let timeouts = limits::HANDOVER_STABLE_TIMEOUTS << limits::HANDOVER_DOUBLINGS;
    let deadline = actor.now() + plan.election_timeout * timeouts + RECOVERY_TIMEOUT;
    while actor.leader().await.map(priority) != highest {
        ensure!(actor.now() < deadline, "no voter of priority {highest:?} has become the leader");
        sleep(plan.election_timeout).await;
    }
    Ok(())
}
