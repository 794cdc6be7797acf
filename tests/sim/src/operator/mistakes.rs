//! Mistakes that must leave a healthy cluster as it is. They come before the faults, which could hide
//! the evidence that a member needs, and before any upgrade is finalised.

use std::path::Path;

use anyhow::{Result, ensure};
use instar_config::limits::SLOW_PEER_ALLOWANCE;
use tests::client::{Client, within};
use tokio::time::sleep;

use super::repair::{self, announce, hosts, voters, without};
use crate::plan::{MEMBER_HOSTS, Mistake, one_of};
use crate::work::membership::{founding_flags, initial_cluster};
use crate::work::{Actor, backups};
use crate::world::{Data, HOST_NAMES, world};

/// For how many election timeouts a mistake lasts. A member could found a cluster after two.
const MISTAKE_TIMEOUTS: u32 = 5;

pub async fn run(actor: &mut Actor, mistake: Mistake) -> Result<()> {
    repair::wait_for_reads(actor, &hosts()).await?;
    let before = places(actor).await?;
    let host = one_of(&mut actor.random, &voters());
    match mistake {
        Mistake::LeftoverForce => leave_force_flag(actor, host).await?,
        Mistake::ListsOnlyItself => list_only_itself(actor, host).await?,
        Mistake::RemovedMemberStarts => start_removed_member(actor, host).await?,
        Mistake::RestoreOnOneMember => restore_on_one_member(actor, host).await?,
    }
    repair::wait_for_reads(actor, &hosts()).await?;
    ensure!(places(actor).await? == before, "{mistake:?} has changed the members");
    repair::wait_for_settled_membership(actor, &voters()).await
}

/// The peer URLs of the members.
async fn places(actor: &mut Actor) -> Result<Vec<Vec<String>>> {
    let members = actor.retry("list the members", async |it: Client| it.members().await).await?;
    let mut urls = Vec::from_iter(members.into_iter().map(|member| member.peer_ur_ls));
    urls.sort();
    Ok(urls)
}

async fn let_it_last() {
    sleep(world().plan.election_timeout * MISTAKE_TIMEOUTS).await;
}

async fn leave_force_flag(actor: &mut Actor, host: usize) -> Result<()> {
    announce("restart with a leftover --force-new-cluster", &[host]);
    let member = &world().members[host];
    let flags = member.take_down();
    member.deploy([&flags[..], &["--force-new-cluster".to_owned()]].concat());
    repair::wait_for_reads(actor, &[host]).await?;
    member.deploy(flags);
    Ok(())
}

async fn list_only_itself(actor: &mut Actor, host: usize) -> Result<()> {
    announce("wipe a member that lists only itself", &[host]);
    let member = &world().members[host];
    member.retire()?;
    member.deploy(vec![format!("--initial-cluster={}", initial_cluster([host].into_iter()))]);
    // A member with a host name waits that much longer before it founds a cluster.
    sleep(SLOW_PEER_ALLOWANCE).await;
    let_it_last().await;
    let read = within(world().plan.election_timeout, actor.client(host).get("any")).await;
    ensure!(read.is_err(), "{} has founded a second cluster", member.name());
    member.take_down();
    member.deploy(founding_flags());
    Ok(())
}

/// The old directory starts on another host, while its successor is down.
async fn start_removed_member(actor: &mut Actor, host: usize) -> Result<()> {
    let (member, other) = (&world().members[host], &world().members[MEMBER_HOSTS - 1]);
    let copy = Path::new("removed");
    member.copy_data_to(copy)?;
    member.wipe()?;
    repair::wait_for_reads(actor, &[host]).await?;
    announce("start a removed member", &[host]);
    let flags = member.take_down();
    other.replace_data_by(copy)?;
    other.data.set(Data::Lost);
    let name = HOST_NAMES[host];
    let others = initial_cluster(without(&voters(), &[host]).into_iter());
    let cluster = format!("--initial-cluster={others},{name}={}", other.peer_url());
    other.deploy(vec![format!("--name={name}"), cluster]);
    let_it_last().await;
    ensure!(!has_set_aside(MEMBER_HOSTS - 1), "a removed member has replaced its successor");
    other.retire()?;
    member.deploy(flags);
    Ok(())
}

async fn restore_on_one_member(actor: &mut Actor, host: usize) -> Result<()> {
    let backup = actor.retry("take a backup", backups::download).await?;
    announce("restore a backup on one member", &[host]);
    let member = &world().members[host];
    member.retire()?;
    backups::write_members(actor, &backup, &voters(), &[host], super::disaster::TOKEN)?;
    member.data.set(Data::LeftBehind);
    member.deploy(founding_flags());
    let_it_last().await;
    ensure!(!has_set_aside(host), "{} has set a restored backup aside", member.name());
    Ok(member.wipe()?)
}

fn has_set_aside(host: usize) -> bool {
    instar_storage::has_set_aside(&world().members[host].directory())
        .expect("the directory is readable")
}
