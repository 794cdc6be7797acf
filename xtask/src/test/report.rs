//! Runs single steps, and prints the final table of their results.
//!
//! Invariant: a step is shown as passed only if it has run, and has skipped nothing.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use super::steps::Step;
use crate::skip;

struct Outcome {
    result: Result<(), String>,
    skipped: Vec<String>,
    took: Duration,
}

impl Outcome {
    fn verdict(&self) -> String {
        match (&self.result, self.skipped.len()) {
            (Err(error), _) => format!("FAILED: {error}"),
            (Ok(()), 0) => "passed".to_owned(),
            (Ok(()), count) => format!("{count} SKIPPED, none failed"),
        }
    }
}

/// The selected steps, each with its outcome once it has ended.
pub struct Report<'s> {
    steps: &'s [&'static Step],
    outcomes: BTreeMap<&'static str, OnceLock<Outcome>>,
}

impl<'s> Report<'s> {
    pub fn new(steps: &'s [&'static Step]) -> Self {
        Self { steps, outcomes: steps.iter().map(|step| (step.name, OnceLock::new())).collect() }
    }

    /// Runs a step. Returns false if it failed.
    pub fn run(&self, step: &Step) -> bool {
        self.outcomes[step.name].get_or_init(|| run(step)).result.is_ok()
    }

    pub fn finish(self, total: Duration) -> Result<(), String> {
        eprintln!();
        let mut failed = Vec::new();
        for step in self.steps {
            let outcome = self.outcomes[step.name].get();
            eprintln!("{}", row(step.name, outcome));
            if outcome.is_some_and(|it| it.result.is_err()) {
                failed.push(step.name);
            }
        }
        eprintln!("{:<14}{:>5} s  steps run at the same time", "total", total.as_secs());
        if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
    }
}

fn run(step: &Step) -> Outcome {
    let name = step.name;
    eprintln!("== {name}");
    let started = Instant::now();
    let collected = skip::collect(name, step.run);
    let (result, skipped) = collected.unwrap_or_else(|error| (Err(error), Vec::new()));
    let outcome = Outcome { result, skipped, took: started.elapsed() };
    eprintln!("== {name}, {} s: {}", outcome.took.as_secs(), outcome.verdict());
    outcome
}

fn row(name: &str, outcome: Option<&Outcome>) -> String {
    let Some(outcome) = outcome else { return format!("{name:<23}not run") };
    let mut row = format!("{name:<14}{:>5} s  {}", outcome.took.as_secs(), outcome.verdict());
    for reason in &outcome.skipped {
        row += &format!("\n    skipped: {reason}");
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_step_that_ran_whole_has_passed() {
        let mut outcome = Outcome { result: Ok(()), skipped: Vec::new(), took: Duration::ZERO };
        assert!(row("go", Some(&outcome)).ends_with("0 s  passed"));
        outcome.skipped.push("no Go".to_owned());
        assert!(row("go", Some(&outcome)).ends_with("1 SKIPPED, none failed\n    skipped: no Go"));
        outcome.result = Err("exit 1".to_owned());
        assert!(row("go", Some(&outcome)).contains("FAILED: exit 1"));
        assert!(row("go", None).ends_with("not run"));
    }
}
