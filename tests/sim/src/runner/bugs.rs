//! Plants each bug in turn, and measures how many seeds it takes to find.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use instar_env::Bug;

use super::child::Job;
use super::pool;
use crate::plan::{Disaster, Loss, Mistake, Plan, Work};

/// The default limit of seeds for one bug.
const SEEDS: u64 = 2_000;

/// Runs seeds from `first` on until each bug is found `times` times. A search starts at the seed
/// after the previous find.
pub fn find_all(first: &Job, times: u64, seeds: Option<u64>) -> Result<()> {
    let bugs = Bug::ALL.iter().filter(|bug| first.bug.is_none_or(|only| only == **bug));
    let (seeds, mut missed) = (seeds.unwrap_or(SEEDS), Vec::new());
    println!("{:28} {:>5} {:>6}  first found by", "bug", "found", "median");
    for &bug in bugs {
        let found = find(&Job { bug: Some(bug), ..first.clone() }, times, seeds)?;
        let Some((seed, violation)) = found.first_key_value() else {
            println!("{:28} {:>5} {:>6}", format!("{bug:?}"), 0, "-");
            missed.push(bug);
            continue;
        };
        let median = median_search(first.seed, found.keys().copied());
        let violation: String = violation.chars().take(80).collect();
        println!(
            "{:28} {:>5} {median:>6}  seed {seed}: {violation}",
            format!("{bug:?}"),
            found.len()
        );
    }
    ensure!(missed.is_empty(), "not found in {seeds} seeds: {missed:?}");
    Ok(())
}

/// The first seeds that fail only with the bug, each with its violation.
fn find(first: &Job, times: u64, seeds: u64) -> Result<BTreeMap<u64, String>> {
    let (count, mut found) = (AtomicU64::new(0), BTreeMap::new());
    let seeds = first.seed..first.seed.saturating_add(seeds);
    let can_find = |seed: &u64| {
        let plan = Plan::new(*seed, first.cache.clone());
        first.bug.is_none_or(|bug| can_show(&plan, bug))
    };
    let jobs = seeds.filter(can_find).take_while(|_| count.load(Ordering::Relaxed) < times);
    pool::run(jobs.map(|seed| Job { seed, ..first.clone() }), |job, report| {
        found.extend(report.violation.map(|violation| (job.seed, violation)));
        count.store(found.len() as u64, Ordering::Relaxed);
    })?;
    let found: BTreeMap<_, _> = found.into_iter().take(times as usize).collect();
    let mut failing = Vec::new();
    let controls = found.keys().map(|&seed| Job { seed, bug: None, ..first.clone() });
    pool::run(controls, |job, report| failing.extend(report.violation.map(|_| job.seed)))?;
    ensure!(failing.is_empty(), "these seeds fail without a planted bug: {failing:?}");
    Ok(found)
}

/// Whether a plan has what it takes to find a bug. Other seeds count, but are not simulated.
fn can_show(plan: &Plan, bug: Bug) -> bool {
    use Bug::*;
    let disaster = plan.operator.as_ref().and_then(|operator| operator.disaster);
    let mistake = plan.operator.as_ref().and_then(|operator| operator.mistake);
    let has_loss = |loss| plan.operator.as_ref().is_some_and(|it| it.losses.contains(&loss));
    match bug {
        LostMemberVotes => !plan.has_auto_join() && has_loss(Loss::WipeNextToLaggingVoter),
        HistoryIgnored => matches!(disaster, Some(Disaster::ForcedCluster | Disaster::Restore)),
        FoundedWithoutAllMembers => disaster == Some(Disaster::LostMajority),
        RemovedMemberReturns => mistake == Some(Mistake::RemovedMemberStarts),
        ForcedNextToQuorum => mistake == Some(Mistake::LeftoverForce),
        LiveMemberReplaced => plan.has_auto_join(),
        ReplicaReturnsAsVoter => plan.has_auto_join() && plan.replicas > 0,
        ReplicaReadsLocally => plan.replicas > 0,
        ResponseMemoryKept => plan.limits.contains_key("RESPONSES_SHARE_BYTES"),
        _ => needed_work(bug).is_none_or(|work| plan.has(work)),
    }
}

/// The work whose checks find a bug.
fn needed_work(bug: Bug) -> Option<Work> {
    use Bug::*;
    match bug {
        DefragmentationLosesWrites => Some(Work::Maintenance),
        SnapshotKeepsModules | TimerFiresEarly | RequestIdIgnored | WaitingCallNotWoken => {
            Some(Work::Modules)
        }
        FailedUploadCounted => Some(Work::Archive),
        LeaderTasksNotResumed => Some(Work::Compaction),
        LateMachineSwitch => Some(Work::Machines),
        LeasesExpireInOutage | LeasesForgotten => Some(Work::Leases),
        WatchGapSkipsRevision
        | FullStreamSkipsRevision
        | ProgressBeforeEvents
        | CompactionNotReported => Some(Work::Watches),
        _ => None,
    }
}

/// The median number of seeds from one find to the next. `finds` ascend, and are not empty.
fn median_search(first: u64, finds: impl Iterator<Item = u64>) -> u64 {
    let mut next = first;
    let mut lengths: Vec<u64> =
        finds.map(|seed| seed + 1 - std::mem::replace(&mut next, seed + 1)).collect();
    lengths.sort_unstable();
    lengths[lengths.len() / 2]
}
