//! Runs single steps, and prints the final table of their results.
//!
//! Invariant: a step is shown as passed only if it has run, and has skipped nothing.
#![allow(clippy::disallowed_types, reason = "xtask has no dependencies")]

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::steps::Step;
use crate::setup::{self, at};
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

/// The steps that have ended, by name.
#[derive(Default)]
pub struct Report(Mutex<BTreeMap<&'static str, Outcome>>);

impl Report {
    /// Runs a step. Returns false if it failed.
    pub fn run(&self, step: &Step) -> bool {
        let name = step.name;
        eprintln!("== {name}");
        let started = Instant::now();
        let file = setup::target_directory().join(format!("skipped-{name}-{}", std::process::id()));
        let (result, skipped) = match skip::collect(&file, step.run) {
            Ok(collected) => collected,
            Err(error) => (Err(at(&file)(error)), Vec::new()),
        };
        let is_ok = result.is_ok();
        let outcome = Outcome { result, skipped, took: started.elapsed() };
        eprintln!("== {name}, {} s: {}", outcome.took.as_secs(), outcome.verdict());
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name, outcome);
        is_ok
    }

    pub fn finish(self, selected: &[&Step], total: Duration) -> Result<(), String> {
        let outcomes = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        eprintln!();
        for step in selected {
            eprintln!("{}", row(step.name, outcomes.get(step.name)));
        }
        eprintln!("{:<14}{:>5} s", "total", total.as_secs());
        let failed = outcomes.iter().filter(|(_, outcome)| outcome.result.is_err());
        let failed: Vec<&str> = failed.map(|(name, _)| *name).collect();
        if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
    }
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
