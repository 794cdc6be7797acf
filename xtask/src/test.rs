//! `cargo xtask test`: selects steps, runs them, and reports how long each took.

mod steps;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use self::steps::{BUILD, Phase, STEPS, Step, Tier};
use crate::setup;

/// `[--full] [--list] [STEP…]`.
pub fn run(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|word| word == "--list" || word == "--help") {
        print!("{}", usage());
        return Ok(());
    }
    let steps = select(arguments)?;
    setup::wasm_target()?;
    let (started, report) = (Instant::now(), Report::default());
    let of = |phase| steps.iter().copied().filter(move |step| step.phase == phase);
    let is_built = std::thread::scope(|scope| {
        scope.spawn(|| of(Phase::Background).for_each(|step| _ = report.run(step)));
        of(Phase::Compile).all(|step| report.run(step))
    });
    if is_built {
        // A failed step does not stop the others, so that one run shows every failure.
        of(Phase::Test).for_each(|step| _ = report.run(step));
    }
    report.finish(started.elapsed())
}

/// The names of the steps of both tiers.
pub fn names() -> impl Iterator<Item = &'static str> {
    STEPS.iter().map(|step| step.name)
}

/// The steps that the arguments ask for, in the order of `STEPS`.
fn select(arguments: &[String]) -> Result<Vec<&'static Step>, String> {
    let is_full = arguments.iter().any(|word| word == "--full");
    let names: Vec<&str> =
        arguments.iter().map(String::as_str).filter(|word| *word != "--full").collect();
    if let Some(unknown) = names.iter().find(|name| STEPS.iter().all(|step| step.name != **name)) {
        return Err(format!("unknown step {unknown:?}\n\n{}", usage()));
    }
    let is_chosen = |step: &Step| {
        if names.is_empty() {
            is_full || step.tier == Tier::Default
        } else {
            names.contains(&step.name)
        }
    };
    let has_tests = STEPS.iter().any(|step| is_chosen(step) && step.phase == Phase::Test);
    Ok(STEPS.iter().filter(|step| is_chosen(step) || (has_tests && step.name == BUILD)).collect())
}

fn usage() -> String {
    let mut text = "usage: cargo xtask test [--full | STEP…]\n".to_owned();
    for (tier, title) in [(Tier::Default, "By default"), (Tier::Full, "--full adds")] {
        text += &format!("\n{title}:\n");
        for step in STEPS.iter().filter(|step| step.tier == tier) {
            text += &format!("  {:<14}{}\n", step.name, step.about);
        }
    }
    text
}

/// The steps that have ended.
#[derive(Default)]
struct Report(Mutex<Vec<(&'static Step, Duration, Result<(), String>)>>);

impl Report {
    /// Runs a step, and returns whether it passed.
    fn run(&self, step: &'static Step) -> bool {
        eprintln!("== {}", step.name);
        let started = Instant::now();
        let result = (step.run)();
        let (took, has_passed) = (started.elapsed(), result.is_ok());
        match &result {
            Ok(()) => eprintln!("== {}: {:.0} s", step.name, took.as_secs_f64()),
            Err(error) => eprintln!("== {} FAILED: {error}", step.name),
        }
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((step, took, result));
        has_passed
    }

    fn finish(self, total: Duration) -> Result<(), String> {
        let mut failures = Vec::new();
        eprintln!();
        for (step, took, result) in self.0.into_inner().unwrap_or_else(PoisonError::into_inner) {
            let parallel = if step.phase == Phase::Background { " (in parallel)" } else { "" };
            let verdict = if result.is_err() { " FAILED" } else { "" };
            eprintln!("{:>6.0} s  {}{parallel}{verdict}", took.as_secs_f64(), step.name);
            failures.extend(result.err().map(|error| format!("{}: {error}", step.name)));
        }
        eprintln!("{:>6.0} s  total", total.as_secs_f64());
        if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &[&str]) -> Result<Vec<&'static str>, String> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        select(&arguments).map(|steps| steps.iter().map(|step| step.name).collect())
    }

    #[test]
    fn full_tier_includes_the_default_one() {
        let (default, full) = (selected(&[]).unwrap(), selected(&["--full"]).unwrap());
        assert!(default.contains(&"e2e") && !default.contains(&"compat"), "{default:?}");
        assert_eq!(full.len(), STEPS.len());
    }

    #[test]
    fn named_steps_come_from_either_tier_and_tests_are_built_first() {
        assert_eq!(selected(&["fuzz", "unit"]).unwrap(), [BUILD, "unit", "fuzz"]);
        assert_eq!(selected(&["format"]).unwrap(), ["format"]);
    }

    #[test]
    fn unknown_step_is_rejected_with_the_list() {
        let error = selected(&["unit", "--quick"]).unwrap_err();
        assert!(error.contains("\"--quick\"") && error.contains("compat"), "{error}");
    }
}
