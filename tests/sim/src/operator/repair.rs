//! The procedures of docs/operations.md that bring a cluster back to its full size. Each fails if
//! it still makes no progress `RECOVERY_TIMEOUT` after the faults have ended.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use proto::instar::v1::FinaliseUpgradeRequest;
use rand::seq::IndexedRandom;
use tests::client::Client;
use tokio::time::sleep;
use tonic::Status;

use crate::plan::MEMBER_HOSTS;
use crate::work::Actor;
use crate::work::membership::{founding_flags, initial_cluster, joining_flags};
use crate::world::{HOST_NAMES, world};

/// How many election timeouts a second member with the same name tries to join.
const SAME_NAME_TIMEOUTS: u32 = 3;

/// The hosts of the voters.
pub fn voters() -> Vec<usize> {
    (0..world().plan.members).collect()
}

/// The hosts of the voters and of the replicas.
pub fn hosts() -> Vec<usize> {
    (0..world().plan.members + world().plan.replicas).collect()
}

pub fn is_replica(host: usize) -> bool {
    host >= world().plan.members
}

pub fn without(hosts: &[usize], excluded: &[usize]) -> Vec<usize> {
    hosts.iter().copied().filter(|host| !excluded.contains(host)).collect()
}

/// Adds an action to the timeline and to the totals.
pub fn announce(action: &str, hosts: &[usize]) {
    let names: Vec<_> = hosts.iter().map(|host| HOST_NAMES[*host]).collect();
    world().trace.note(format_args!("OPERATOR {action}: {}", names.join(", ")));
    world().count(&format!("operator: {action}"), 1);
}

/// Waits until each of these members has served a linearizable read. With `--auto-join`, a voter
/// then has its vote.
pub async fn wait_for_reads(actor: &mut Actor, hosts: &[usize]) -> Result<()> {
    for &host in hosts {
        let what = format!("read from {}", HOST_NAMES[host]);
        actor.retry_on(&[host], &what, async |client| client.get("any").await).await?;
    }
    Ok(())
}

/// Waits until no membership change is in progress. It can change how many losses a quorum
/// tolerates.
pub async fn wait_for_settled_membership(actor: &mut Actor, via: &[usize]) -> Result<()> {
    let update = async |client: Client| {
        let first = client.members().await?.into_iter().next().unwrap_or_default();
        client.member_update(first.id, first.peer_ur_ls).await
    };
    actor.retry_on(via, "change the membership", update).await.map(drop)
}

/// Deletes the member on a host, adds a new one through the members `via`, and waits for it.
pub async fn replace(actor: &mut Actor, host: usize, via: &[usize]) -> Result<()> {
    announce("replace a member", &[host]);
    let member = &world().members[host];
    member.retire()?;
    let url = member.peer_url();
    let has_url = |listed: &pb::Member, url: &str| listed.peer_ur_ls == [url];
    let add = async |client: Client| {
        let members = client.members().await?;
        match members.iter().find(|listed| has_url(listed, &url)) {
            // An earlier attempt has added it.
            Some(listed) if listed.name.is_empty() => return Ok(members),
            Some(listed) => drop(client.member_remove(listed.id).await?),
            None => {}
        }
        if is_replica(host) {
            Ok(client.add_replica(&url).await?.members)
        } else {
            Ok(client.member_add(&url, false).await?.members)
        }
    };
    let members = actor.retry_on(via, &format!("replace {}", member.name()), add).await?;
    let is_listed = |other: &usize| {
        members.iter().any(|listed| has_url(listed, &world().members[*other].peer_url()))
    };
    member.deploy(joining_flags(&initial_cluster(hosts().into_iter().filter(is_listed))));
    wait_for_reads(actor, &[host]).await
}

/// Gives a host a new member of the cluster that `via` belongs to, and waits for it.
pub async fn bring_back(actor: &mut Actor, host: usize, via: &[usize]) -> Result<()> {
    // A name that the cluster does not know would be added as a voter.
    if !world().plan.has_auto_join() || is_replica(host) {
        return replace(actor, host, via).await;
    }
    announce("start an empty member", &[host]);
    world().members[host].retire()?;
    world().members[host].deploy(founding_flags());
    wait_for_reads(actor, &[host]).await
}

/// Moves the cluster to the newest execution environment, which gives it a history.
pub async fn finalise(actor: &mut Actor, via: &[usize]) -> Result<()> {
    for &host in via {
        let client = actor.upgrade_client(host);
        let finalise = async |_| {
            let status = client.clone().finalise(FinaliseUpgradeRequest {}).await?.into_inner();
            if status.finalised { Ok(()) } else { Err(Status::unavailable("it has no effect")) }
        };
        actor.retry_on(&[host], "finalise the upgrade", finalise).await?;
    }
    Ok(())
}

/// Checks that each host has one member, in the role that it had at the start. Only a transfer of
/// leadership shows that a member really votes.
pub async fn check_full_size(actor: &mut Actor) -> Result<()> {
    let members = actor.retry("list the members", async |client| client.members().await).await?;
    let mut found: Vec<_> = members.iter().map(|it| (&*it.name, it.is_learner)).collect();
    found.sort_unstable();
    let expected: Vec<_> = hosts().into_iter().map(|it| (HOST_NAMES[it], is_replica(it))).collect();
    ensure!(found == expected, "the members, and whether they are learners, are {found:?}");
    for voter in members.iter().filter(|member| !member.is_learner) {
        let transfer = async |client: Client| client.move_leader(voter.id).await;
        actor.retry(&format!("make {} the leader", voter.name), transfer).await?;
    }
    Ok(())
}

/// Starts an empty member with the name of a running one, and checks that it replaces none. Call it
/// without faults, which could keep the running one from answering.
pub async fn start_with_same_name(actor: &mut Actor) -> Result<()> {
    let list = async |client: Client| client.members().await;
    let before = actor.retry("list the members", list).await?;
    let original = *voters().choose(&mut actor.random).expect("a cluster has a voter");
    announce("start a second member with one name", &[original]);
    let name = HOST_NAMES[original];
    let second = &world().members[MEMBER_HOSTS - 1];
    let others = initial_cluster(without(&voters(), &[original]).into_iter());
    let cluster = format!("--initial-cluster={others},{name}={}", second.peer_url());
    second.deploy(vec![format!("--name={name}"), cluster]);
    sleep(world().plan.election_timeout * SAME_NAME_TIMEOUTS).await;
    second.retire()?;
    let after = actor.retry("list the members", list).await?;
    ensure!(before == after, "{name} was replaced although it still answered");
    Ok(())
}
