//! The wall-clock times of revisions, for `history` and `undo --to-time`. This is not replicated
//! state: each member records the leader's timestamps from the entries that it applies. A *run* is
//! a range of consecutive revisions with the same millisecond.
//!
//! Invariants:
//! - The runs are in order, do not overlap, and are exact. If no run contains a revision, its time is known only to
//!   lie between the neighbouring runs: the revision arrived in a snapshot, or its run was dropped.
//! - There are at most `limits::REVISION_TIMES` runs. Older runs are thinned out more than recent ones.

use instar_raft::types::Entry;
use instar_runtime::Outcome;
use parking_lot::Mutex;

use super::entries::command_of;
use crate::limits;

/// A run may be dropped if its neighbours are closer than this fraction of its age.
const PRECISION: u64 = 1_000;

/// Consecutive revisions of the same millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    pub first: u64,
    pub last: u64,
    pub time_ms: u64,
}

#[derive(Debug, Default)]
pub struct RevisionTimes(Mutex<Vec<Run>>);

impl RevisionTimes {
    /// Notes an applied batch, before which the state was at `revision`.
    pub(super) fn record(&self, revision: u64, entries: &[Entry], outcomes: &[Outcome]) {
        let mut runs = self.0.lock();
        // An empty store is at revision 1.
        let mut before = revision.max(1);
        for (command, outcome) in entries.iter().filter_map(command_of).zip(outcomes) {
            let (time_ms, last) = (command.wall_time_ms, outcome.revision);
            if last > before && time_ms > 0 {
                push(&mut runs, Run { first: before + 1, last, time_ms });
            }
            before = before.max(last);
        }
    }

    /// Adds the runs of an earlier process. Those of this one take precedence.
    pub fn restore(&self, earlier: impl Iterator<Item = Run>) {
        let mut merged = Vec::new();
        earlier.for_each(|run| push(&mut merged, run));
        let mut runs = self.0.lock();
        runs.iter().for_each(|run| push(&mut merged, *run));
        *runs = merged;
    }

    /// The runs that end after a revision.
    pub fn after(&self, revision: u64) -> Vec<Run> {
        let runs = self.0.lock();
        runs[runs.partition_point(|run| run.last <= revision)..].to_vec()
    }

    /// The time of a revision, or else of the next that is known.
    pub fn at_or_after(&self, revision: u64) -> Option<u64> {
        let runs = self.0.lock();
        runs.get(runs.partition_point(|run| run.last < revision)).map(|run| run.time_ms)
    }
}

/// A run replaces those from its first revision on: the log was replayed, or the state replaced.
fn push(runs: &mut Vec<Run>, run: Run) {
    while runs.pop_if(|last| last.first >= run.first).is_some() {}
    if let Some(last) = runs.last_mut() {
        last.last = last.last.min(run.first - 1);
        if last.time_ms == run.time_ms && last.last + 1 == run.first {
            last.last = run.last;
            return;
        }
    }
    if runs.len() == limits::REVISION_TIMES {
        thin(runs, run.time_ms);
    }
    runs.push(run);
}

/// Drops at least a quarter of the runs. A write that is far from others stays.
fn thin(runs: &mut Vec<Run>, now_ms: u64) {
    let mut kept = 1;
    for at in 1..runs.len() {
        let run = runs[at];
        let next_ms = runs.get(at + 1).map_or(now_ms, |next| next.time_ms);
        if next_ms.abs_diff(runs[kept - 1].time_ms) > now_ms.abs_diff(run.time_ms) / PRECISION {
            runs[kept] = run;
            kept += 1;
        }
    }
    runs.truncate(kept);
    runs.drain(..kept.saturating_sub(limits::REVISION_TIMES / 4 * 3));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, last: u64, time_ms: u64) -> Run {
        Run { first, last, time_ms }
    }

    #[test]
    fn replayed_revisions_replace_the_earlier_runs() {
        let times = RevisionTimes::default();
        times.restore([run(6, 7, 20), run(8, 8, 20), run(9, 9, 31)].into_iter());
        times.restore([run(2, 2, 10), run(4, 7, 20), run(8, 12, 30)].into_iter());
        assert_eq!(times.after(0), [run(2, 2, 10), run(4, 8, 20), run(9, 9, 31)]);
        assert_eq!(times.after(8), [run(9, 9, 31)]);
        assert_eq!([2, 3, 10].map(|it| times.at_or_after(it)), [Some(10), Some(20), None]);
    }

    #[test]
    fn thinning_keeps_a_thousandth_of_the_age_and_single_writes() {
        const HOUR_MS: u64 = 3_600_000;
        let busy = (0..HOUR_MS / 4).map(|at| run(10 + at, 10 + at, HOUR_MS + 4 * at));
        let times = RevisionTimes::default();
        times.restore([run(2, 2, 0), run(3, 3, 60_000), run(4, 4, 60_001)].into_iter().chain(busy));
        let runs = times.after(0);
        assert!(runs.len() <= limits::REVISION_TIMES && runs[2] == run(4, 4, 60_001));
        for pair in runs[3..].windows(2).filter(|pair| pair[0].last + 1 < pair[1].first) {
            let age_ms = 2 * HOUR_MS - pair[0].time_ms;
            assert!(pair[1].time_ms - pair[0].time_ms <= age_ms / PRECISION, "{pair:?}");
        }
    }
}
