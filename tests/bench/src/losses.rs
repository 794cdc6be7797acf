//! Finds the figures in which one build of Instar is worse than another, beyond the noise.
//!
//! A figure is a loss if its median is more than `TOLERANCE` worse, and every run of the new build is worse
//! than every run of the old one. A workload is repeated only while it shows a loss, so most run once.

use crate::report::Comparison;

const TOLERANCE: f64 = 1.1;
/// Two equal builds give separate ranges by chance once in 252 times at this number of runs.
const RUNS_TO_CONFIRM: usize = 5;
/// The parts of the names of the figures that are compared. Tail latencies are too noisy.
const COSTS: [&str; 7] =
    ["CPU", "p50", " MiB", "disk bytes", "system calls", "wake-ups", "TCP segments"];

/// Whether less is better. A quotient of two of a build's own figures says nothing about another build.
fn is_cost(figure: &str) -> bool {
    COSTS.iter().any(|part| figure.contains(part))
        && !figure.contains(" / ")
        && !figure.contains("MiB per s")
}

/// Each figure that is worse in the first subject, with the ratio of the medians.
fn losses(comparison: &Comparison) -> Vec<(&'static str, f64)> {
    let loss = |figure| {
        let ratio = comparison.ratio(figure).filter(|ratio| *ratio > TOLERANCE)?;
        let [new, old] = [0, 1].map(|at| comparison.subjects[at].spread(figure));
        (new?.least > old?.most).then_some((figure, ratio))
    };
    comparison.figures().into_iter().filter(|figure| is_cost(figure)).filter_map(loss).collect()
}

/// Whether the runs so far show a loss that may still be noise.
pub fn needs_another_run(comparison: &Comparison, runs: usize) -> bool {
    runs < RUNS_TO_CONFIRM && !losses(comparison).is_empty()
}

/// Whether each workload has passed, with a description. `accepted` names the workloads that may be
/// worse, each in backticks.
pub fn evaluate(comparisons: &[Comparison], accepted: &str) -> Vec<(bool, String)> {
    let verdict = |comparison: &Comparison| {
        let name = comparison.workload.name;
        let losses = losses(comparison);
        let listed =
            Vec::from_iter(losses.iter().map(|(figure, ratio)| format!("{figure}: {ratio:.2}")));
        let listed = listed.join("; ");
        let (has_passed, text) = match &comparison.subjects[..] {
            [new, _] if !new.errors.is_empty() => (false, "a run failed".to_owned()),
            [_, old] if old.samples.is_empty() => {
                (true, "not compared, because the other build cannot run it".to_owned())
            }
            _ if losses.is_empty() => (true, "no loss".to_owned()),
            _ if accepted.contains(&format!("`{name}`")) => {
                (true, format!("an accepted loss ({listed})"))
            }
            _ => (false, format!("a loss ({listed}); fix it, or name `{name}` in the changelog")),
        };
        (has_passed, format!("{} member(s), {name}: {text}", comparison.members))
    };
    comparisons.iter().map(verdict).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figure::{CPU, P99, RATE};
    use crate::meter::Sample;
    use crate::report::Runs;
    use crate::workload::WORKLOADS;

    fn compared(figure: &'static str, new: &[f64], old: &[f64]) -> Comparison {
        let runs = |values: &[f64]| {
            let sample =
                |value: &f64| Sample { figures: vec![(figure, *value)], ..Sample::default() };
            Runs { samples: values.iter().map(sample).collect(), ..Runs::default() }
        };
        let workload = WORKLOADS.iter().find(|it| it.name == "put-1").expect("a workload");
        Comparison { members: 1, workload, subjects: vec![runs(new), runs(old)] }
    }

    #[test]
    fn suspected_loss_is_repeated_until_the_ranges_overlap() {
        assert!(needs_another_run(&compared(CPU, &[120.0], &[100.0]), 1));
        assert!(!needs_another_run(&compared(CPU, &[105.0], &[100.0]), 1));
        assert!(!needs_another_run(&compared(CPU, &[150.0, 99.0], &[100.0, 90.0]), 2));
        assert!(!needs_another_run(&compared(CPU, &[120.0; 5], &[100.0; 5]), 5));
        for figure in [RATE, P99, "lists, MiB per s", "CPU per put, full size / baseline"] {
            assert!(!needs_another_run(&compared(figure, &[200.0], &[100.0]), 1), "{figure}");
        }
    }

    #[test]
    fn loss_fails_unless_its_workload_is_named() {
        let passes = |accepted| evaluate(&[compared(CPU, &[120.0; 5], &[100.0; 5])], accepted)[0].0;
        assert!(!passes("") && !passes("`put-1000` is slower"));
        assert!(passes("A put in `put-1` takes a fifth more CPU time."));
        let (has_passed, text) = evaluate(&[compared(CPU, &[120.0], &[])], "").remove(0);
        assert!(has_passed && text.contains("not compared"), "{text}");
    }
}
