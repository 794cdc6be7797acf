//! The benchmark's performance targets, and their evaluation.

use Bound::{AtLeast, AtMost, AtMostOr, Near, NoFailures};

use crate::figure::*;
use crate::report::Comparison;
use crate::workload::Workload;

/// How far a result may exceed a `Near` bound, as a factor.
const TOLERANCE: f64 = 1.2;

#[derive(Clone, Copy, Debug)]
enum Bound {
    AtMost(f64),
    AtLeast(f64),
    /// Like `AtMost`, within `TOLERANCE`.
    Near(f64),
    /// At most the first number, or at most the second times the subject's own other figure.
    AtMostOr(f64, f64, &'static str),
    /// Zero, unless the second subject's requests failed too.
    NoFailures,
}

/// In place of a figure's name: each figure of the workload.
const EVERY_FIGURE: &str = "*";

/// A bound on a figure. It applies to every cluster size.
#[derive(Clone, Copy)]
struct Target {
    /// A workload, or a kind of workloads.
    workload: &'static str,
    figure: &'static str,
    bound: Bound,
    is_ratio: bool,
    /// The beginnings of the names of workloads to which it does not apply.
    exceptions: &'static [&'static str],
}

impl Target {
    const fn except(self, exceptions: &'static [&'static str]) -> Target {
        Target { exceptions, ..self }
    }

    fn applies_to(&self, workload: &Workload) -> bool {
        let is_excepted = self.exceptions.iter().any(|it| workload.name.starts_with(it));
        workload.is_named(self.workload) && !is_excepted
    }
}

/// A bound on the ratio of the first subject's median to the second's.
const fn ratio(workload: &'static str, figure: &'static str, bound: Bound) -> Target {
    Target { workload, figure, bound, is_ratio: true, exceptions: &[] }
}

/// A bound on the first subject's median.
const fn own(workload: &'static str, figure: &'static str, bound: Bound) -> Target {
    Target { workload, figure, bound, is_ratio: false, exceptions: &[] }
}

/// The second subject is etcd, or the same server without the module.
const TARGETS: &[Target] = &[
    ratio("kubernetes", STEADY_CPU, Near(0.5)),
    ratio("kubernetes", WRITE_P50, Near(0.8)),
    ratio("kubernetes", EVENT_P50, Near(0.8)),
    ratio("kubernetes", STREAMED_LIST, Near(0.6)),
    ratio("kubernetes", BACKUP_P99, Near(1.0)),
    ratio("kubernetes", ANONYMOUS, Near(1.0)),
    ratio("cold-store", UPDATE_CPU, AtMost(0.6)),
    own("threads", BUSIEST_THREAD, AtMost(30.0)),
    ratio("steady", UPDATE_CPU, Near(0.5)),
    ratio("single", UPDATE_CPU, AtMost(0.6)),
    ratio("single", WRITE_P50, AtMost(0.9)),
    ratio("sessions-clients", RENEWAL_CPU, AtMost(0.5)),
    ratio("pods", CREATE_CPU, Near(0.4)),
    ratio("pods", UPDATE_CPU, Near(0.5)),
    ratio("pods", LIST_CPU, Near(0.2)),
    ratio("pods", LIST_CPU_WITH_WRITES, Near(0.2)),
    own("pods", LIST_GROWTH, Near(1.0)),
    own("pods", SIZE, Near(1.15)),
    ratio("pods", ANONYMOUS, Near(1.0)),
    own("pods", CREATE_DISK, Near(3.0)),
    ratio("pods", RESTART, Near(0.2)),
    ratio("pods", CRASH_RESTART, Near(0.2)),
    own("sizes", SIZE, Near(1.15)),
    ratio("start", FIRST_START, Near(0.5)),
    own("delay", DELAYED, Near(0.0)),
    own("scale", PUT_GROWTH, Near(1.5)),
    own("scale", GET_GROWTH, Near(1.5)),
    own("scale", PAGE_GROWTH, Near(1.5)),
    own("scale", INDEX_BYTES, Near(100.0)),
    own("scale", RESTART, Near(3_000.0)),
    own("scale", CRASH_RESTART, Near(3_000.0)),
    own("scale", NEW_MEMBER, Near(200.0)),
    own("large", "compaction: write p99, ms", AtMost(100.0)),
    own("large", "backup: write p99, ms", AtMost(100.0)),
    own("large", "replacement: CPU per GB, s", AtMost(3.0)),
    own("sites-watchers", WATCHERS_COST, AtMost(1.3)),
    own("browse", SLOWEST_LEVEL, Near(200.0)),
    own("browse", FIRST_MATCH, Near(500.0)),
    ratio("tools", RESTORE, AtMost(1.0)),
    ratio("tools", SAVE, AtMost(1.0)),
    ratio("tools", GET, AtMost(1.0 / 3.0)),
    own("tools", TOOL_MEMORY, AtMost(1.0)),
    own("neighbours", LOST_LEASES, AtMost(0.0)),
    own("neighbours", VICTIM_FAILURES, NoFailures),
    own("neighbours", ELECTIONS, AtMost(0.0)),
    // etcd has no modules.
    ratio("neighbours", VICTIM_P99, AtMost(0.5)).except(&["neighbours-module"]),
    // Every later request waits for an atomic write.
    own("neighbours", VICTIM_P99, AtMost(100.0)).except(&["neighbours-lease", "neighbours-delete"]),
    own("tenants", LOST_LEASES, AtMost(0.0)),
    own("tenants", VICTIM_FAILURES, AtMost(0.0)),
    own("tenants", VICTIM_P99, AtMost(100.0)),
    own("tenants", TENANT_COST, AtMost(1.1)),
    ratio("put-1000", CPU, AtMost(0.4)),
    ratio("put-1000", RATE, AtLeast(2.0)),
    ratio("put-1", MEAN, AtMost(1.0)),
    ratio("get-linearizable-1000", CPU, AtMost(0.4)),
    ratio("get-serializable-1000", CPU, AtMost(0.4)),
    ratio("list", RATE, AtLeast(2.0)),
    ratio("list", CPU, AtMost(0.5)),
    ratio("load", PEAK, AtMost(1.0)),
    ratio("watch-latency", CPU, AtMost(0.5)),
    ratio("watch-latency", P99, AtMost(1.0)),
    ratio("watch-fanout", CPU, AtMost(0.5)),
    ratio("watch-fanout", P99, AtMost(1.0)),
    ratio("watch-distinct", CPU, AtMost(0.5)),
    ratio("watch-distinct", P99, AtMost(1.0)),
    ratio("watch-distinct", PEAK, AtMost(0.5)),
    ratio("watch-busy", CPU, AtMost(0.5)),
    ratio("watch-busy", P99, AtMost(1.0)),
    ratio("watch-busy", PEAK, AtMost(0.5)),
    own("watch-catchup", PUTS_KEPT, AtLeast(0.9)),
    ratio("lease-keepalive", CPU, AtMost(0.5)),
    // The load saturates the host. If gaps exceed the limit even without a switch, those gaps are
    // the baseline.
    own("machine-switch", P99, AtMostOr(10.0, 1.5, QUIET_PAUSE)),
    ratio("module-admit", CPU, AtMost(1.3)),
    ratio("module-react", CPU, AtMost(1.6)),
    ratio("module-policy", CPU, AtMost(1.0)),
    // One put that waits for a whole filter would raise the mean far more, but not the p99.
    ratio("module-search", MEAN, AtMost(1.5)),
    ratio("module-counter", RATE, AtLeast(10.0)),
    ratio("live-latency", P50, AtMost(2.0)),
    // A change that arrives while its query waits for a thread causes one more evaluation.
    own("live-fanout", EVALUATIONS, AtMost(1.05)),
    ratio("live-idle", CPU, AtMost(1.05)),
    ratio("ranges", EVERY_FIGURE, AtMost(1.5)),
];

/// With `--against`, the second subject is another build of Instar.
const AGAINST_TARGETS: &[Target] = &[ratio("put-1000", CPU, AtMost(1.1))];

pub fn has_targets(workload: &Workload) -> bool {
    TARGETS.iter().any(|target| target.applies_to(workload))
}

/// Whether each target of the measured workloads was met, with a description.
pub fn evaluate(comparisons: &[Comparison], is_against_instar: bool) -> Vec<(bool, String)> {
    let targets = if is_against_instar { AGAINST_TARGETS } else { TARGETS };
    let pairs = comparisons.iter().flat_map(|it| targets.iter().map(move |target| (it, target)));
    let applicable = pairs.filter(|(it, target)| target.applies_to(it.workload));
    let mut verdicts = Vec::new();
    for (comparison, target) in applicable {
        let mut figures = comparison.figures();
        // Without any figure, the one verdict reports why.
        if target.figure != EVERY_FIGURE || figures.is_empty() {
            figures = vec![target.figure];
        }
        let judge = |figure| verdict(comparison, &Target { figure, ..*target });
        verdicts.extend(figures.into_iter().map(judge));
    }
    verdicts
}

/// A failed run, or any error response from the first subject, misses the target. A victim's errors
/// do not if it also gets some from the second subject.
fn verdict(comparison: &Comparison, target: &Target) -> (bool, String) {
    let (first, figure) = (&comparison.subjects[0], target.figure);
    let other_fails = comparison.subjects.get(1).is_some_and(|it| it.failures().count > 0);
    let may_fail = comparison.workload.has_victim() && other_fails;
    let (least, most, rule) = match target.bound {
        NoFailures => {
            (0.0, if may_fail { f64::MAX } else { 0.0 }, "0, unless etcd's is not".into())
        }
        AtMost(most) => (f64::MIN, most, format!("at most {most:.2}")),
        AtLeast(least) => (least, f64::MAX, format!("at least {least}")),
        Near(goal) => {
            let most = goal * TOLERANCE;
            (f64::MIN, most, format!("at most {goal}, tolerating {most:.2}"))
        }
        AtMostOr(most, times, other) => {
            let rule = format!("at most {most}, or {times} times the {other}");
            (f64::MIN, most.max(times * first.median(other).unwrap_or(0.0)), rule)
        }
    };
    let value = if target.is_ratio { comparison.ratio(figure) } else { first.median(figure) };
    let (is_met, found) = match (value, first.failures().count) {
        _ if comparison.subjects.iter().any(|subject| !subject.errors.is_empty()) => {
            (false, "a run failed".to_owned())
        }
        (_, failures @ 1..) if !may_fail => (false, format!("{failures} requests failed")),
        (Some(value), _) => ((least..=most).contains(&value), format!("{value:.2}")),
        (None, _) => (false, "no result".to_owned()),
    };
    let place = format!("{} member(s), {}", comparison.members, comparison.workload.name);
    let kind = if target.is_ratio { "ratio" } else { "median" };
    (is_met, format!("{place}, {figure}: {found} (the {kind} must be {rule})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::comparison;
    use crate::workload::WORKLOADS;

    /// Whether the first target is met.
    fn is_met(comparison: Comparison) -> bool {
        evaluate(&[comparison], false)[0].0
    }

    #[test]
    fn every_target_names_a_workload() {
        for target in TARGETS.iter().chain(AGAINST_TARGETS) {
            assert!(WORKLOADS.iter().any(|workload| workload.is_named(target.workload)));
        }
    }

    #[test]
    fn catch_up_put_target_is_absolute() {
        let kept = |values| is_met(comparison("watch-catchup", PUTS_KEPT, values));
        assert!(kept([&[0.9], &[1.0]]) && !kept([&[0.89], &[0.1]]) && !kept([&[], &[1.0]]));
    }

    #[test]
    fn switch_pause_target_is_absolute_or_relative_to_baseline() {
        for (p99_ms, quiet_ms, met) in [(10.0, 1.0, true), (15.0, 10.0, true), (15.1, 10.0, false)]
        {
            let mut switches = comparison("machine-switch", P99, [&[p99_ms], &[]]);
            switches.subjects[0].samples[0].add(QUIET_PAUSE, quiet_ms);
            assert_eq!(is_met(switches), met, "{p99_ms} vs {quiet_ms}");
        }
    }

    #[test]
    fn victim_may_fail_only_where_it_does_on_etcd() {
        for (failures, met) in [([0, 0], true), ([1, 0], false), ([3, 1], true)] {
            let mut runs = comparison("neighbours-delete", LOST_LEASES, [&[0.0], &[0.0]]);
            for (subject, count) in runs.subjects.iter_mut().zip(failures) {
                subject.samples[0].failures.count = count;
                subject.samples[0].add(VICTIM_FAILURES, count as f64);
            }
            let verdicts = evaluate(&[runs], false);
            assert_eq!((verdicts.len(), verdicts[1].0), (4, met), "{verdicts:?}");
        }
    }

    #[test]
    fn scenario_targets_tolerate_a_fifth_more() {
        let started = |ms| is_met(comparison("start", FIRST_START, [&[ms], &[100.0]]));
        assert!(started(59.0) && !started(61.0));
    }

    #[test]
    fn bounds_are_inclusive_and_failures_miss_them() {
        let puts = |cpu_us| comparison("put-1000", CPU, [&[cpu_us], &[100.0]]);
        assert!(is_met(puts(40.0)) && !is_met(puts(41.0)));
        assert!(evaluate(&[puts(109.0)], true)[0].0 && !evaluate(&[puts(111.0)], true)[0].0);
        let (mut rejected, mut broken) = (puts(10.0), puts(10.0));
        rejected.subjects[0].samples[0].failures.count = 1;
        broken.subjects[1].errors.push("exited".into());
        assert!(!is_met(rejected) && !is_met(broken));
    }
}
