//! Applies a fault schedule to a cluster.
//!
//! Whenever a fault starts or ends, the state of every process, disk and link is recomputed from
//! the active faults. Faults may therefore overlap in any way, and ending one never undoes another.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::RngExt;
use rand::rngs::StdRng;
use tests::client::within;
use tests::cluster::{Cluster, Flip, Fsync, Member, Shape};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::fault_log::FaultLog;
use super::schedule::{Fault, Kind};

/// The timeout for asking members whether they lead. Faults do not wait for an election.
const STATUS_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs all faults to completion. Returns, for each member, whether its files were damaged.
///
/// A damaged member that exits is restarted at the next step, as a service manager would do.
pub async fn inject(
    cluster: &mut Cluster,
    mut faults: Vec<Fault>,
    random: &mut StdRng,
    fault_log: &FaultLog,
) -> Result<Vec<bool>> {
    let size = cluster.members.len();
    let mut is_damaged = vec![false; size];
    let times = faults.iter().flat_map(|fault| [fault.during.start, fault.during.end]);
    let mut times: Vec<Duration> = times.collect();
    times.sort();
    times.dedup();
    let epoch = Instant::now();
    for now in times {
        sleep_until(epoch + now).await;
        for (member, is_damaged) in cluster.members.iter_mut().zip(&is_damaged) {
            if let Some(status) = member.ended()? {
                ensure!(*is_damaged, "{} exited although it is not damaged: {status}", member.name);
                fault_log.note(format!("{} exited: {status}", member.name))?;
                member.kill();
            }
        }
        for fault in faults.iter_mut().filter(|fault| fault.during.start == now) {
            let first = if fault.from_leader { leader(cluster).await } else { 0 };
            fault.members.iter_mut().for_each(|at| *at = (first + *at) % size);
            let duration = fault.during.end - now;
            fault_log.note(format!("{:?} of {:?} for {duration:?}", fault.kind, fault.members))?;
            let Kind::Flip { bits, is_stopped } = fault.kind else { continue };
            for &at in &fault.members {
                is_damaged[at] = true;
                if is_stopped {
                    cluster.members[at].kill();
                }
                for _ in 0..bits {
                    fault_log.note(format!("{:?}", flip(&cluster.members[at], random)?))?;
                }
            }
        }
        let active: Vec<&Fault> = faults.iter().filter(|it| it.during.contains(&now)).collect();
        set_links(cluster, &active)?;
        set_members(cluster, &active)?;
    }
    Ok(is_damaged)
}

/// Flips a bit, usually in the state or the log, because damage to any of the small files causes
/// the same startup failure.
fn flip(member: &Member, random: &mut StdRng) -> Result<Flip> {
    let file = match random.random_range(0..10) {
        0..5 => "member/state.redb",
        5..7 => "member/log.wal",
        _ => return member.flip_random_bit(random),
    };
    match Flip::choose(&member.data_directory.join(file), random)? {
        Some(flip) if flip.apply_if_present()? => Ok(flip),
        _ => member.flip_random_bit(random),
    }
}

/// Returns the member that claims leadership in the highest term, or member 0 if none does.
async fn leader(cluster: &Cluster) -> usize {
    let mut statuses = JoinSet::new();
    for at in (0..cluster.members.len()).filter(|at| cluster.members[*at].is_serving()) {
        let client = cluster.client(at);
        statuses.spawn(async move {
            let status = within(STATUS_TIMEOUT, client.status()).await.ok()?;
            (status.leader == status.header?.member_id).then_some((status.raft_term, at))
        });
    }
    statuses.join_all().await.into_iter().flatten().max().map_or(0, |(_, at)| at)
}

fn set_links(cluster: &Cluster, active: &[&Fault]) -> Result<()> {
    let size = cluster.members.len();
    let links = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
    for (from, to) in links.filter(|(from, to)| from != to) {
        let (mut is_cut, mut shape) = (false, Shape::default());
        for fault in active {
            let (has_from, has_to) = (fault.members.contains(&from), fault.members.contains(&to));
            match fault.kind {
                Kind::Partition { inbound, outbound } => {
                    is_cut |= inbound && has_to && !has_from || outbound && has_from && !has_to;
                }
                Kind::CutBetween => is_cut |= has_from && has_to,
                Kind::SlowLinks(slow) if has_from || has_to => {
                    shape.delay = shape.delay.max(slow.delay);
                    shape.jitter = shape.jitter.max(slow.jitter);
                    shape.bytes_per_second = slow.bytes_per_second.or(shape.bytes_per_second);
                }
                _ => {}
            }
        }
        cluster.set_cut(from, to, is_cut)?;
        cluster.shape_link(from, to, shape)?;
    }
    Ok(())
}

fn set_members(cluster: &mut Cluster, active: &[&Fault]) -> Result<()> {
    for (at, member) in cluster.members.iter_mut().enumerate() {
        let (mut is_down, mut is_paused, mut fsync) = (false, false, Fsync::Normal);
        for fault in active.iter().filter(|fault| fault.members.contains(&at)) {
            match fault.kind {
                Kind::Kill | Kind::Flip { is_stopped: true, .. } => is_down = true,
                Kind::Pause => is_paused = true,
                Kind::Disk(slow) if fsync != Fsync::Hung => fsync = slow,
                _ => {}
            }
        }
        member.set_fsync(fsync)?;
        if is_down {
            member.kill();
            continue;
        }
        if !member.is_started() {
            member.spawn()?;
        }
        match (is_paused, member.is_serving()) {
            (true, true) => member.pause()?,
            (false, false) => member.resume()?,
            _ => {}
        }
    }
    Ok(())
}
