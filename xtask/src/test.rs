//! `cargo xtask test`: selects steps and runs them.
//!
//! The steps of one phase run in order. Phases on different lines run at the same time:
//!
//! ```text
//! Compile    ─┬─> Clusters ─┬─> Alone
//! Background ─┘   Unit      │
//!                 Spare    ─┘
//! ```

mod report;
pub mod steps;

use std::thread;
use std::time::Instant;

use self::report::Report;
use self::steps::{BUILD, LINTS, Phase, STEPS, Step, Tier};
use crate::dist::create_dir;
use crate::{lints, priority, setup};

const ESTIMATE: &str = "the first run takes many minutes (docs/contributing/builds.md)";

/// `[--ci | --full] [--list] [STEP…]`.
pub fn run(arguments: &[String]) -> Result<(), String> {
    if arguments.iter().any(|word| word == "--list" || word == "--help") {
        print!("{}", usage());
        return Ok(());
    }
    let steps = select(arguments)?;
    if arguments.is_empty() {
        eprintln!("{ESTIMATE}");
    }
    setup::wasm_target()?;
    create_dir(&setup::target_directory())?;
    if [LINTS, BUILD].iter().all(|name| steps.iter().any(|step| step.name == *name)) {
        lints::include_in_test_builds();
    }
    let (started, report) = (Instant::now(), Report::new(&steps));
    let of = |phase| steps.iter().copied().filter(move |step| step.phase == phase);
    // A failed step does not stop the others, so that one run shows every failure.
    let run_all = |phase| of(phase).for_each(|step| _ = report.run(step));
    let is_built = thread::scope(|scope| {
        scope.spawn(|| run_all(Phase::Background));
        of(Phase::Compile).all(|step| report.run(step))
    });
    if is_built {
        thread::scope(|scope| {
            scope.spawn(|| run_all(Phase::Unit));
            scope.spawn(|| {
                priority::lower();
                run_all(Phase::Spare);
            });
            run_all(Phase::Clusters);
        });
        run_all(Phase::Alone);
    }
    report.finish(started.elapsed())
}

/// The steps that the arguments ask for, in the order of `STEPS`.
fn select(arguments: &[String]) -> Result<Vec<&'static Step>, String> {
    let has = |flag: &str| arguments.iter().any(|word| word == flag);
    let flags = [("--full", Tier::Full), ("--ci", Tier::Ci)];
    let tier =
        flags.into_iter().find(|(flag, _)| has(flag)).map_or(Tier::Default, |(_, tier)| tier);
    let names: Vec<&str> = arguments
        .iter()
        .map(String::as_str)
        .filter(|word| !["--ci", "--full"].contains(word))
        .collect();
    if let Some(unknown) = names.iter().find(|name| STEPS.iter().all(|step| step.name != **name)) {
        return Err(format!("unknown step {unknown:?}\n\n{}", usage()));
    }
    let is_chosen = |step: &Step| {
        if names.is_empty() { step.tier <= tier } else { names.contains(&step.name) }
    };
    let has_tests = STEPS.iter().any(|step| is_chosen(step) && step.phase.needs_build());
    Ok(STEPS.iter().filter(|step| is_chosen(step) || (has_tests && step.name == BUILD)).collect())
}

fn usage() -> String {
    let mut text = "usage: cargo xtask test [--ci | --full | STEP…]\n".to_owned();
    for (tier, title) in [
        (Tier::Default, "By default"),
        (Tier::Ci, "--ci runs those, and"),
        (Tier::Full, "--full runs all of those, and"),
    ] {
        text += &format!("\n{title}:\n");
        for step in STEPS.iter().filter(|step| step.tier == tier) {
            text += &format!("  {:<14}{}\n", step.name, step.about);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &[&str]) -> Result<Vec<&'static str>, String> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        select(&arguments).map(|steps| steps.iter().map(|step| step.name).collect())
    }

    #[test]
    fn each_tier_includes_the_one_before() {
        let default = selected(&[]).unwrap();
        let ci = selected(&["--ci"]).unwrap();
        assert!(default.contains(&"e2e-main") && ci.contains(&"lints") && !ci.contains(&"compat"));
        assert!(!default.contains(&"lints") && default.iter().all(|step| ci.contains(step)));
        assert_eq!(selected(&["--full"]).unwrap().len(), STEPS.len());
    }

    #[test]
    fn named_steps_come_from_any_tier_and_tests_are_built_first() {
        assert_eq!(selected(&["fuzz", "unit"]).unwrap(), [BUILD, "unit", "fuzz"]);
        assert_eq!(selected(&["format"]).unwrap(), ["format"]);
    }

    #[test]
    fn unknown_step_is_rejected_with_the_list() {
        let error = selected(&["unit", "--quick"]).unwrap_err();
        assert!(error.contains("\"--quick\"") && error.contains("compat"), "{error}");
    }
}
