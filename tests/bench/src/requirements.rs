//! The benchmark's performance targets, and their evaluation.

use super::report::{Comparison, Metric};
use super::scenario::figure;
use super::workload::is_named;

/// How far a result may exceed a `Near` bound, as a factor.
const TOLERANCE: f64 = 1.2;

/// What the first subject is measured against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Against {
    /// Real etcd or, for a workload that has a baseline, the same server without the module.
    Etcd,
    /// The same server with the guest linked natively (`--against`), to measure the overhead of
    /// Wasm.
    NativeGuest,
}

/// A bound on the ratio of the first subject's median to the second's, or on the first median
/// alone.
#[derive(Clone, Copy, Debug)]
pub enum Bound {
    AtMost(f64),
    AtLeast(f64),
    /// Like `AtMost`, within `TOLERANCE`.
    Near(f64),
    /// The same for the first subject's median, regardless of the second's.
    AbsoluteNear(f64),
    /// A lower bound on the first subject's median, regardless of the second's.
    AbsoluteAtLeast(f64),
    /// The first subject's median is at most `most`, or at most `times` its own median of metric
    /// `of`.
    AbsoluteAtMostOr {
        most: f64,
        times: f64,
        of: Metric,
    },
}

/// One target. It applies to every cluster size.
#[derive(Debug)]
pub struct Requirement {
    pub against: Against,
    pub workload: &'static str,
    pub metric: Metric,
    pub bound: Bound,
}

const fn etcd(workload: &'static str, metric: Metric, bound: Bound) -> Requirement {
    Requirement { against: Against::Etcd, workload, metric, bound }
}

const fn ratio(workload: &'static str, figure: &'static str, target: f64) -> Requirement {
    etcd(workload, Metric::Named(figure), Bound::Near(target))
}

const fn own(workload: &'static str, figure: &'static str, target: f64) -> Requirement {
    etcd(workload, Metric::Named(figure), Bound::AbsoluteNear(target))
}

/// The targets. Each names a workload, or a kind of workloads.
pub const REQUIREMENTS: [Requirement; 48] = [
    ratio("pods", figure::CREATE_CPU, 0.35),
    ratio("pods", figure::UPDATE_CPU, 0.5),
    ratio("pods", figure::LIST_CPU, 0.2),
    ratio("pods", figure::LIST_CPU_WITH_WRITES, 0.2),
    own("pods", figure::LIST_GROWTH, 1.0),
    own("pods", figure::SIZE, 1.15),
    ratio("pods", figure::ANONYMOUS, 1.0),
    own("pods", figure::CREATE_DISK, 3.0),
    ratio("pods", figure::RESTART, 0.2),
    ratio("pods", figure::CRASH_RESTART, 0.2),
    own("sizes", figure::SIZE, 1.15),
    ratio("start", figure::FIRST_START, 0.5),
    own("delay", figure::DELAYED, 0.0),
    own("scale", figure::PUT_GROWTH, 1.5),
    own("scale", figure::GET_GROWTH, 1.5),
    own("scale", figure::PAGE_GROWTH, 1.5),
    own("scale", figure::INDEX_BYTES, 100.0),
    own("scale", figure::RESTART, 5_000.0),
    own("scale", figure::CRASH_RESTART, 5_000.0),
    own("browse", figure::SLOWEST_LEVEL, 200.0),
    own("browse", figure::FIRST_MATCH, 500.0),
    etcd("put-1000", Metric::Cpu, Bound::AtMost(0.4)),
    etcd("put-1000", Metric::Throughput, Bound::AtLeast(2.0)),
    etcd("put-1", Metric::Mean, Bound::AtMost(1.0)),
    etcd("get-linearizable-1000", Metric::Cpu, Bound::AtMost(0.4)),
    etcd("get-serializable-1000", Metric::Cpu, Bound::AtMost(0.4)),
    etcd("list-1", Metric::Throughput, Bound::AtLeast(2.0)),
    etcd("list-8", Metric::Throughput, Bound::AtLeast(2.0)),
    etcd("load", Metric::Peak, Bound::AtMost(1.0)),
    etcd("watch-latency", Metric::Cpu, Bound::AtMost(0.5)),
    etcd("watch-latency", Metric::P99, Bound::AtMost(1.0)),
    etcd("watch-fanout", Metric::Cpu, Bound::AtMost(0.5)),
    etcd("watch-fanout", Metric::P99, Bound::AtMost(1.0)),
    etcd("watch-distinct", Metric::Cpu, Bound::AtMost(0.5)),
    etcd("watch-distinct", Metric::P99, Bound::AtMost(1.0)),
    etcd("watch-distinct", Metric::Peak, Bound::AtMost(0.5)),
    etcd("watch-busy", Metric::Cpu, Bound::AtMost(0.5)),
    etcd("watch-busy", Metric::P99, Bound::AtMost(1.0)),
    etcd("watch-busy", Metric::Peak, Bound::AtMost(0.5)),
    etcd("watch-catchup", Metric::PutsKept, Bound::AbsoluteAtLeast(0.9)),
    etcd("lease-keepalive", Metric::Cpu, Bound::AtMost(0.5)),
    // The load saturates the host. If gaps exceed the limit even without a switch, those gaps are
    // the baseline.
    etcd(
        "machine-switch",
        Metric::P99,
        Bound::AbsoluteAtMostOr { most: 10.0, times: 1.5, of: Metric::QuietPause },
    ),
    etcd("module-admit", Metric::Cpu, Bound::AtMost(1.3)),
    etcd("module-react", Metric::Cpu, Bound::AtMost(1.6)),
    etcd("module-policy", Metric::Cpu, Bound::AtMost(1.0)),
    // One put that waits for a whole filter would raise the mean far more, but not the p99.
    etcd("module-search", Metric::Mean, Bound::AtMost(1.5)),
    etcd("module-counter", Metric::Throughput, Bound::AtLeast(10.0)),
    Requirement {
        against: Against::NativeGuest,
        workload: "put-1000",
        metric: Metric::Cpu,
        bound: Bound::AtMost(1.1),
    },
];

impl Bound {
    /// The value that the bound applies to.
    fn value(self, comparison: &Comparison, metric: Metric) -> Option<f64> {
        match self {
            Self::AtMost(_) | Self::AtLeast(_) | Self::Near(_) => comparison.ratio(metric),
            Self::AbsoluteNear(_) | Self::AbsoluteAtLeast(_) | Self::AbsoluteAtMostOr { .. } => {
                comparison.subjects.first()?.median(metric)
            }
        }
    }

    fn holds(self, value: f64, comparison: &Comparison) -> bool {
        match self {
            Self::AtMost(most) => value <= most,
            Self::Near(target) | Self::AbsoluteNear(target) => value <= target * TOLERANCE,
            Self::AtLeast(least) | Self::AbsoluteAtLeast(least) => value >= least,
            Self::AbsoluteAtMostOr { most, times, of } => {
                let other = comparison.subjects.first().and_then(|subject| subject.median(of));
                value <= most || other.is_some_and(|other| value <= times * other)
            }
        }
    }
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtMost(most) => write!(f, "at most {most}"),
            Self::Near(target) => {
                write!(f, "at most {target}, tolerating {:.2}", target * TOLERANCE)
            }
            Self::AbsoluteNear(target) => write!(f, "{} (absolute)", Self::Near(*target)),
            Self::AtLeast(least) => write!(f, "at least {least}"),
            Self::AbsoluteAtLeast(least) => write!(f, "at least {least} (absolute)"),
            Self::AbsoluteAtMostOr { most, times, of } => {
                write!(f, "at most {most} (absolute), or {times} times its {}", of.name())
            }
        }
    }
}

/// The verdict on one target for one cluster size.
#[derive(Debug)]
pub struct Verdict {
    pub holds: bool,
    pub text: String,
}

impl Verdict {
    /// Creates a verdict with the description `about`.
    pub fn new(holds: bool, about: &str) -> Self {
        let label = if holds { "met" } else { "MISSED" };
        Self { holds, text: format!("{label}: {about}") }
    }
}

/// Whether a workload has any target.
pub fn has_targets(workload: &str) -> bool {
    REQUIREMENTS.iter().any(|requirement| is_named(workload, requirement.workload))
}

/// Evaluates every target whose workload was measured. A failed run, or any error response from the
/// first subject, misses the target regardless of the ratio. Returns no verdicts if no measured
/// workload has a target.
pub fn evaluate(comparisons: &[Comparison], against: Against) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    for comparison in comparisons {
        let applicable = REQUIREMENTS.iter().filter(|requirement| {
            requirement.against == against && is_named(comparison.workload, requirement.workload)
        });
        verdicts.extend(applicable.map(|requirement| verdict(comparison, requirement)));
    }
    verdicts
}

fn verdict(comparison: &Comparison, requirement: &Requirement) -> Verdict {
    let metric = requirement.metric;
    let place =
        format!("{} member(s), {}, {}", comparison.members, comparison.workload, metric.name());
    let value = requirement.bound.value(comparison, metric);
    let failed_requests = comparison.subjects.first().map_or(0, |subject| subject.failures());
    let (holds, found) = match value {
        _ if comparison.subjects.iter().any(|subject| !subject.failed_runs.is_empty()) => {
            (false, "a run failed".to_owned())
        }
        _ if failed_requests > 0 => (false, format!("{failed_requests} requests failed")),
        Some(value) => (requirement.bound.holds(value, comparison), format!("{value:.2}")),
        None => (false, "no result".to_owned()),
    };
    Verdict::new(holds, &format!("{place}: {found} (must be {})", requirement.bound))
}

#[cfg(test)]
mod tests {
    use super::super::measure::{Pauses, Sample, Spread};
    use super::super::report::SubjectRuns;
    use super::super::workload::WORKLOADS;
    use super::*;

    fn runs(cpu_us: f64, failures: u64) -> SubjectRuns {
        let sample = Sample { cpu_us, requests_per_s: 100.0, failures, ..Default::default() };
        SubjectRuns { label: "x".into(), samples: vec![sample], failed_runs: vec![] }
    }

    fn compared(first: SubjectRuns, second: SubjectRuns) -> Vec<Comparison> {
        vec![Comparison { members: 3, workload: "put-1000", subjects: vec![first, second] }]
    }

    #[test]
    fn every_requirement_names_a_workload() {
        for requirement in &REQUIREMENTS {
            assert!(WORKLOADS.iter().any(|workload| workload.is_named(requirement.workload)));
        }
    }

    #[test]
    fn catch_up_put_target_is_absolute() {
        let kept = |share| SubjectRuns {
            label: "x".into(),
            samples: vec![Sample { puts_kept: share, ..Default::default() }],
            failed_runs: vec![],
        };
        for (mine, theirs, holds) in
            [(Some(0.9), Some(1.0), true), (Some(0.89), Some(0.1), false), (None, Some(1.0), false)]
        {
            let subjects = vec![kept(mine), kept(theirs)];
            let comparison = Comparison { members: 1, workload: "watch-catchup", subjects };
            let verdicts = evaluate(&[comparison], Against::Etcd);
            let verdicts: Vec<bool> = verdicts.iter().map(|verdict| verdict.holds).collect();
            assert_eq!(verdicts, [holds], "{mine:?} vs {theirs:?}");
        }
    }

    #[test]
    fn switch_pause_target_is_absolute_or_relative_to_baseline() {
        for (p99_ms, quiet_ms, holds) in
            [(10.0, 1.0, true), (15.0, 10.0, true), (15.1, 10.0, false)]
        {
            let quiet = Spread { p99_ms: quiet_ms, ..Default::default() };
            let pauses = Some(Pauses { quiet, ..Default::default() });
            let samples = vec![Sample { p99_ms, pauses, ..Default::default() }];
            let runs = SubjectRuns { label: "x".into(), samples, failed_runs: vec![] };
            let comparison =
                Comparison { members: 3, workload: "machine-switch", subjects: vec![runs] };
            let verdicts = evaluate(&[comparison], Against::Etcd);
            let verdicts: Vec<bool> = verdicts.iter().map(|verdict| verdict.holds).collect();
            assert_eq!(verdicts, [holds], "{p99_ms} vs {quiet_ms}");
        }
    }

    #[test]
    fn scenario_targets_tolerate_a_fifth_more() {
        let started = |ms| {
            let mut runs = runs(0.0, 0);
            runs.samples[0].add(figure::FIRST_START, ms);
            runs
        };
        for (ms, holds) in [(59.0, true), (61.0, false)] {
            let subjects = vec![started(ms), started(100.0)];
            let comparison = Comparison { members: 1, workload: "start", subjects };
            assert_eq!(evaluate(&[comparison], Against::Etcd)[0].holds, holds, "{ms}");
        }
    }

    #[test]
    fn bounds_are_inclusive() {
        let holds = |first, second, against| -> Vec<bool> {
            evaluate(&compared(first, second), against)
                .iter()
                .map(|verdict| verdict.holds)
                .collect()
        };
        // A CPU ratio of 0.4 meets its target. Throughput is equal, but must be double.
        assert_eq!(holds(runs(40.0, 0), runs(100.0, 0), Against::Etcd), [true, false]);
        assert_eq!(holds(runs(41.0, 0), runs(100.0, 0), Against::Etcd), [false, false]);
        assert_eq!(holds(runs(109.0, 0), runs(100.0, 0), Against::NativeGuest), [true]);
        assert_eq!(holds(runs(10.0, 1), runs(100.0, 0), Against::Etcd), [false, false]);
        let mut broken = runs(10.0, 0);
        broken.failed_runs.push("exited".into());
        assert_eq!(holds(broken, runs(100.0, 0), Against::NativeGuest), [false]);
    }
}
