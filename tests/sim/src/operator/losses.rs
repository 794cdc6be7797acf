//! Members lose their data while the others keep a quorum. Checks that each comes back: with
//! `--auto-join` by itself, and otherwise when the operator replaces it.
//!
//! Invariant: a loss begins only after the cluster has recovered from the one before. No
//! acknowledged write may then be lost, which the other work checks.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use rand::RngExt;
use tests::client::Client;
use tokio::time::sleep;

use super::repair::{self, announce, hosts, voters, without};
use crate::faults;
use crate::plan::{Loss, Operator, one_of};
use crate::work::Actor;
use crate::world::{Data, world};

const FILES: [&str; 2] = ["member/log.wal", "member/identity"];
/// Longer than a new member waits for its peers to say that it has run before.
const UNHEARD_START: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A copy of a member's data directory.
struct DirectoryCopy {
    host: usize,
    path: PathBuf,
}

pub async fn run(mut actor: Actor, plan: &Operator) -> Result<()> {
    let actor = &mut actor;
    repair::wait_for_reads(actor, &hosts()).await?;
    let mut copies = Vec::new();
    loop {
        if plan.losses.contains(&Loss::OldCopy) {
            copy_directory(actor, &mut copies)?;
        }
        if !plan.has_auto_join {
            // A peer that has never heard of a member's data directory cannot miss it.
            repair::wait_for_reads(actor, &hosts()).await?;
        }
        if !actor.continues_after(Duration::from_secs(2)).await {
            return Ok(());
        }
        let lost = match one_of(&mut actor.random, &plan.losses) {
            Loss::Wipe => wipe_some(actor).await?,
            Loss::WipeNextToLaggingVoter => vec![wipe_next_to_lagging_voter(actor).await?],
            Loss::OldCopy => Vec::from_iter(start_old_copy(actor, &copies).await?),
            Loss::MissingFile => vec![delete_file(actor).await?],
        };
        let kept = without(&voters(), &lost);
        if plan.has_auto_join {
            repair::wait_for_reads(actor, &lost).await?;
        } else {
            actor.pause(Duration::from_secs(3)).await;
            for &host in &lost {
                replace(actor, host, &kept).await?;
            }
        }
        repair::wait_for_settled_membership(actor, &kept).await?;
        world().count("operator: members that came back", lost.len() as u64);
    }
}

/// Without `--auto-join` a new member serves before it votes. If the leader crashes before it
/// reports the vote, this waits until the faults end, and no further loss follows.
async fn replace(actor: &mut Actor, host: usize, via: &[usize]) -> Result<()> {
    let before = world().new_voters.get();
    repair::replace(actor, host, via).await?;
    while !repair::is_replica(host) && world().new_voters.get() == before && !actor.is_healed() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Often the leader.
async fn choose_host(actor: &mut Actor) -> usize {
    let leader = if actor.random.random_ratio(1, 3) { actor.leader().await } else { None };
    leader.unwrap_or_else(|| one_of(&mut actor.random, &hosts()))
}

/// Only without `--auto-join` may such a member exit.
fn mark_lost(host: usize) {
    if !world().plan.has_auto_join() {
        world().members[host].data.set(Data::Lost);
    }
}

fn wipe(host: usize) -> Result<()> {
    announce("wipe a disk", &[host]);
    world().members[host].wipe()?;
    mark_lost(host);
    Ok(())
}

/// Returns the hosts that it has wiped.
async fn wipe_some(actor: &mut Actor) -> Result<Vec<usize>> {
    let plan = &world().plan;
    let first = choose_host(actor).await;
    wipe(first)?;
    if actor.random.random() {
        faults::separate(actor, &[first], &without(&hosts(), &[first]), UNHEARD_START);
    }
    if !plan.has_auto_join() || actor.random.random() {
        return Ok(vec![first]);
    }
    // The next loss meets the replacement in progress.
    actor.pause(plan.election_timeout * 2).await;
    let second = one_of(&mut actor.random, &hosts());
    let keeps_quorum = plan.members >= 5 || repair::is_replica(first) || repair::is_replica(second);
    if second == first || !keeps_quorum {
        wipe(first)?;
        return Ok(vec![first]);
    }
    wipe(second)?;
    Ok(vec![first, second])
}

/// With three voters, the vote of the empty one would elect the lagging one.
async fn wipe_next_to_lagging_voter(actor: &mut Actor) -> Result<usize> {
    let timeout = world().plan.election_timeout;
    let wiped = one_of(&mut actor.random, &voters());
    let lagging = one_of(&mut actor.random, &without(&voters(), &[wiped]));
    let rest = without(&hosts(), &[wiped, lagging]);
    faults::separate(
        actor,
        &[lagging],
        &without(&hosts(), &[lagging]),
        timeout * 3 + UNHEARD_START,
    );
    sleep(timeout * 3).await;
    wipe(wiped)?;
    faults::separate(actor, &[wiped, lagging], &rest, timeout * 4);
    Ok(wiped)
}

async fn delete_file(actor: &mut Actor) -> Result<usize> {
    let host = choose_host(actor).await;
    let file = one_of(&mut actor.random, &FILES);
    announce(&format!("delete {file}"), &[host]);
    let member = &world().members[host];
    let flags = member.take_down();
    fs::remove_file(member.directory().join(file))?;
    member.deploy(flags);
    Ok(host)
}

/// Copies the directory of a member at one instant, as a disk snapshot does.
fn copy_directory(actor: &mut Actor, copies: &mut Vec<DirectoryCopy>) -> Result<()> {
    let host = one_of(&mut actor.random, &hosts());
    let member = &world().members[host];
    // A second flipped bit in that log could not be corrected.
    if !member.has_flipped_log_bit.get() {
        let path = PathBuf::from(format!("copy.{}", copies.len()));
        member.copy_data_to(&path)?;
        copies.push(DirectoryCopy { host, path });
    }
    Ok(())
}

/// Returns the host, if there is a copy. It may be that of a member that has been replaced since.
async fn start_old_copy(actor: &mut Actor, copies: &[DirectoryCopy]) -> Result<Option<usize>> {
    if copies.is_empty() {
        return Ok(None);
    }
    let DirectoryCopy { host, path } = &copies[actor.random.random_range(0..copies.len())];
    let member = &world().members[*host];
    let flags = member.take_down();
    // Nothing keeps an old copy from voting before a leader has noticed it. That loses no write
    // once the other voters have everything that it has forgotten.
    for other in without(&voters(), &[*host]) {
        let put = async |client: Client| client.put("operator", "").await;
        actor.retry_on(&[other], "write while a member is down", put).await?;
    }
    announce("start an old copy", &[*host]);
    member.replace_data_by(path)?;
    member.deploy(flags);
    member.data.set(Data::Outdated);
    mark_lost(*host);
    Ok(Some(*host))
}
