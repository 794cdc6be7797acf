//! An operator who adds, promotes and removes members and replicas, so that the cluster has one to five.
//!
//! The operator trusts only the member list: it starts what the list has, and deletes what it no
//! longer has. That also handles the requests whose outcome is unknown.

use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use tests::client::Client;

use super::{Actor, operate};
use crate::plan::{Fault, MAX_MEMBERS};
use crate::world::{HOST_NAMES, MEMBER_HOSTS, world};

/// The `--initial-cluster` of the members on these hosts.
pub fn initial_cluster(hosts: impl Iterator<Item = usize>) -> String {
    let pair = |host: usize| format!("{}={}", HOST_NAMES[host], world().members[host].peer_url());
    hosts.map(pair).collect::<Vec<_>>().join(",")
}

/// The flags with which the first voters found the cluster.
pub fn founding_flags() -> Vec<String> {
    vec![format!("--initial-cluster={}", initial_cluster(0..world().plan.members))]
}

/// The flags of a member that has been added to this `--initial-cluster`.
pub fn joining_flags(cluster: &str) -> Vec<String> {
    vec![format!("--initial-cluster={cluster}"), "--initial-cluster-state=existing".to_owned()]
}

/// The ID of the member that runs on each host, once it has been in a list.
#[derive(Clone, Default)]
pub struct Deployment([Option<u64>; MEMBER_HOSTS]);

impl Deployment {
    /// Makes the hosts match the member list, and returns it.
    pub async fn reconcile(&mut self, actor: &mut Actor) -> Result<Vec<(usize, pb::Member)>> {
        let list = async |client: Client| client.members().await;
        let with_host = |member: pb::Member| {
            let has_it = |host: &usize| member.peer_ur_ls == [world().members[*host].peer_url()];
            Ok(((0..MEMBER_HOSTS).find(has_it).context("a member has an unknown URL")?, member))
        };
        let members = actor.retry("list the members", list).await?;
        let members: Vec<_> = members.into_iter().map(with_host).collect::<Result<_>>()?;
        let cluster = initial_cluster(members.iter().map(|(host, _)| *host));
        for (host, known) in self.0.iter_mut().enumerate() {
            let id = members.iter().find(|(at, _)| *at == host).map(|(_, member)| member.id);
            if std::mem::replace(known, id).is_some_and(|before| Some(before) != id) {
                world().trace.note(format_args!("{} is deleted", HOST_NAMES[host]));
                world().members[host].retire()?;
            }
            // A founder may not have started yet, and must then do so with its own flags.
            if id.is_some() && !world().members[host].is_founder() {
                world().members[host].deploy(joining_flags(&cluster));
            }
        }
        Ok(members)
    }
}

/// Adds and starts the replicas of the plan.
pub async fn add_replicas(actor: &mut Actor) -> Result<Deployment> {
    let (plan, mut deployment) = (&world().plan, Deployment::default());
    for member in &world().members[plan.members..][..plan.replicas] {
        let url = member.peer_url();
        actor.retry("add a replica", async |client| client.add_replica(&url).await).await?;
        world().count("work: add a replica", 1);
    }
    if plan.replicas > 0 {
        deployment.reconcile(actor).await?;
    }
    Ok(deployment)
}

/// Changes the membership until the faults end.
pub async fn run(mut actor: Actor, mut deployment: Deployment) -> Result<Deployment> {
    while actor.continues_after(Duration::from_secs(2)).await {
        let members = deployment.reconcile(&mut actor).await?;
        let (mut client, random) = (actor.any_client(), &mut actor.random);
        let (host, member) = members.choose(random).context("the member list is empty")?;
        let name = HOST_NAMES[*host];
        if member.is_learner && random.random() {
            drop(
                operate(&format!("promote a learner ({name})"), client.member_promote(member.id))
                    .await,
            );
        } else if random.random_range(1..MAX_MEMBERS) < members.len() {
            world().members[*host].may_be_removed.set(true);
            if world().plan.faults.contains(&Fault::OneWayPartition)
                && random.random()
                && let Some(leader) = actor.leader().await
            {
                cut_off(&mut actor, leader);
                client = actor.client(leader);
            }
            drop(
                operate(&format!("remove a member ({name})"), client.member_remove(member.id))
                    .await,
            );
            // Time for the member to notice.
            actor.pause(world().plan.election_timeout).await;
        } else {
            let free = world().members.iter().filter(|member| !member.is_deployed());
            let free = free.choose(random).context("all hosts are in use")?;
            let (url, is_learner) = (free.peer_url(), random.random_ratio(1, 3));
            if world().plan.replicas > 0 && random.random() {
                let what = format!("add a replica ({})", free.name());
                drop(operate(&what, client.add_replica(&url)).await);
            } else {
                let what = format!("add a member ({}, learner: {is_learner})", free.name());
                drop(operate(&what, client.member_add(&url, is_learner)).await);
            }
        }
        deployment.reconcile(&mut actor).await?;
    }
    Ok(deployment)
}

/// Leaves the leader's next change uncommitted, for its successor to commit or to replace. A change
/// often takes less than a tick, so other faults seldom interrupt one.
fn cut_off(actor: &mut Actor, leader: usize) {
    if actor.is_healed() {
        return;
    }
    let (name, duration) = (HOST_NAMES[leader], 3 * world().plan.election_timeout);
    let can_send = actor.random.random();
    let fault = if can_send { Fault::OneWayPartition } else { Fault::Isolation };
    world().trace.note(format_args!("FAULT {fault:?} at {name}, the leader, for {duration:.1?}"));
    world().count(&format!("fault: {fault:?}"), 1);
    for other in (0..MEMBER_HOSTS).filter(|other| *other != leader) {
        world().network.link(other, leader).cut.set((), duration);
        if !can_send {
            world().network.link(leader, other).cut.set((), duration);
        }
    }
}
