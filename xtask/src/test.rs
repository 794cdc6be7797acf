//! `cargo xtask test`: selects steps and runs them.

mod report;
pub mod steps;

use std::time::Instant;

use self::report::Report;
use self::steps::{BUILD, Phase, STEPS, Step, Tier};
use crate::dist::create_dir;
use crate::setup;

const ESTIMATE: &str = "on two cores, the first run takes about 23 minutes after `cargo xtask serve`, \
    and 17 more without it; with Go, compiling etcd adds a few";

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
    report.finish(&steps, started.elapsed())
}

/// The steps that the arguments ask for, in the order of `STEPS`.
fn select(arguments: &[String]) -> Result<Vec<&'static Step>, String> {
    let is_full = arguments.iter().any(|word| word == "--full");
    let tier = if arguments.iter().any(|word| word == "--ci") { Tier::Ci } else { Tier::Default };
    let names: Vec<&str> = arguments
        .iter()
        .map(String::as_str)
        .filter(|word| !["--ci", "--full"].contains(word))
        .collect();
    if let Some(unknown) = names.iter().find(|name| STEPS.iter().all(|step| step.name != **name)) {
        return Err(format!("unknown step {unknown:?}\n\n{}", usage()));
    }
    let is_chosen = |step: &Step| {
        if names.is_empty() { is_full || step.tier == tier } else { names.contains(&step.name) }
    };
    let has_tests = STEPS.iter().any(|step| is_chosen(step) && step.phase == Phase::Test);
    Ok(STEPS.iter().filter(|step| is_chosen(step) || (has_tests && step.name == BUILD)).collect())
}

fn usage() -> String {
    let mut text = "usage: cargo xtask test [--ci | --full | STEP…]\n".to_owned();
    for (tier, title) in [
        (Tier::Default, "By default"),
        (Tier::Ci, "With --ci"),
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
    fn ci_repeats_only_the_build_and_the_full_tier_has_all_steps() {
        let mut default = selected(&[]).unwrap();
        let ci = selected(&["--ci"]).unwrap();
        assert!(default.contains(&"e2e-main") && ci.contains(&"lints") && !ci.contains(&"compat"));
        default.retain(|step| ci.contains(step));
        assert_eq!(default, [BUILD]);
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
