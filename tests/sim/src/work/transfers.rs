//! Interrupts a follower's snapshot transfer. Checks that the transfer resumes, and that the follower serves.
//!
//! Random faults seldom do that, because the snapshot of a run is so small that it arrives at once.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use instar_env::RarePath;
use instar_storage::snapshot::PARTIAL_EXTENSION;
use rand::distr::{Alphanumeric, SampleString};
use rand::seq::IteratorRandom;
use tests::client::Client;
use tokio::time::sleep;

use super::{Actor, RECOVERY_TIMEOUT, archive, member_hosts};
use crate::plan::{Fault, Work, one_of};
use crate::world::{Death, world};

const VALUES: usize = 40;
const VALUE_BYTES: usize = 10_000;
/// The transfer takes at least two seconds.
const LINK_BYTES_PER_SECOND: u32 = 200_000;
const TIME_BEFORE_FAULT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// With a longer log, it would take too many writes until a member needs a snapshot.
const LONGEST_LOG: u64 = 400;

/// Whether the plan's limits let a small snapshot resume.
pub fn is_planned() -> bool {
    let plan = &world().plan;
    plan.limits.contains_key("TRANSFER_SAVE_BYTES") && plan.log_entries() <= LONGEST_LOG
}

/// Call it without faults. It does nothing unless the cluster has a voter to spare.
pub async fn interrupt(actor: &mut Actor) -> Result<()> {
    let members = actor.retry("list the members", async |client| client.members().await).await?;
    if members.iter().filter(|member| !member.is_learner).count() < 3 {
        return Ok(());
    }
    let leader = actor.leader().await.context("there is no leader")?;
    let followers = member_hosts().filter(|host| *host != leader);
    let host = followers.choose(&mut actor.random).context("there is no follower")?;
    let (member, network) = (&world().members[host], &world().network);
    let flags = member.take_down();
    write_until_purged(actor, leader).await?;

    let others = Vec::from_iter(member_hosts());
    for other in &others {
        network.link(*other, host).bytes_per_second.set(LINK_BYTES_PER_SECOND, RECOVERY_TIMEOUT);
    }
    member.deploy(flags);
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    while !has_partial_file(host)? {
        ensure!(actor.now() < deadline, "{} is sent no snapshot", member.name());
        sleep(POLL_INTERVAL).await;
    }
    sleep(TIME_BEFORE_FAULT).await;

    world().reached.borrow_mut().remove(&RarePath::SnapshotResumed);
    let fault =
        one_of(&mut actor.random, &[Fault::Crash, Fault::PowerLoss, Fault::ConnectionReset]);
    world().trace.note(format_args!("FAULT {fault:?} at {}, during its transfer", member.name()));
    match fault {
        Fault::Crash => member.kill(Death::Crash, TIME_BEFORE_FAULT),
        Fault::PowerLoss => member.kill(Death::PowerLoss, TIME_BEFORE_FAULT),
        _ => {}
    }
    others.iter().for_each(|other| network.reset(host, *other));
    network.heal();
    let read = async |client: Client| client.get("transfer/0").await;
    let latest = actor.retry_on(&[host], "read after an interrupted transfer", read).await?;

    // A new leader needs the follower to have a newer snapshot.
    let has_resumed = world().reached.borrow().contains(&RarePath::SnapshotResumed);
    ensure!(has_resumed || actor.leader().await != Some(leader), "the transfer has begun again");
    ensure!(!has_partial_file(host)?, "{} keeps a part of a snapshot", member.name());
    if world().plan.has(Work::Archive) {
        // The writes may have outrun the archive, which then uploads a new base.
        archive::wait_for(actor, latest.header.unwrap_or_default().revision).await?;
    }
    world().count("work: interrupted snapshot transfers", 1);
    Ok(())
}

/// Enlarges the state, and writes until the leader has purged all that its log had before.
async fn write_until_purged(actor: &mut Actor, leader: usize) -> Result<()> {
    let log = || world().members[leader].log_state().context("the leader's log");
    let needed = log()?.last_index.unwrap_or(0) + 1;
    let deadline = actor.now() + 2 * RECOVERY_TIMEOUT;
    for number in 0..VALUES {
        let value = Alphanumeric.sample_string(&mut actor.random, VALUE_BYTES);
        let put = async |client: Client| client.put(&format!("transfer/{number}"), &value).await;
        actor.retry_on(&[leader], "enlarge the state", put).await?;
    }
    while log()?.purged.is_none_or(|(index, _)| index <= needed) {
        ensure!(actor.now() < deadline, "the leader does not purge its log");
        let put = async |client: Client| client.put_concurrently("transfer/log/", 10, 1).await;
        actor.retry_on(&[leader], "lengthen the log", put).await?;
        sleep(5 * POLL_INTERVAL).await;
    }
    Ok(())
}

fn has_partial_file(host: usize) -> Result<bool> {
    for file in std::fs::read_dir(world().members[host].directory().join("member/snapshot"))? {
        if file?.path().extension().is_some_and(|it| it == PARTIAL_EXTENSION) {
            return Ok(true);
        }
    }
    Ok(false)
}
