//! The compatibility test: this tree against the binaries of the released commit (`released`).
//!
//! Its cases are in `tests/tests/e2e/upgrades`, and run only if `INSTAR_RELEASED` is set.

use std::path::Path;

use crate::{released, setup};

/// The long form's default for `INSTAR_CAMPAIGN`, which multiplies the duration of each step's
/// load.
const LONG_SCALE: &str = "4";

/// Runs the cases whose names contain one of the given words, or all of them.
pub fn run(options: &[String]) -> Result<(), String> {
    let (flags, words): (Vec<&str>, Vec<&str>) =
        options.iter().map(String::as_str).partition(|option| option.starts_with('-'));
    if let Some(other) = flags.iter().find(|flag| !["--short", "--build"].contains(flag)) {
        return Err(format!("the options are --short and --build, not {other:?}"));
    }
    released::check_history()?;
    setup::build("the binaries and tests", &["--bins", "--tests"])?;
    let programs = released::programs()?;
    if flags.contains(&"--build") {
        println!("{}", programs.display());
        return Ok(());
    }
    test(&programs, !flags.contains(&"--short"), &words)
}

/// The form that CI runs.
pub fn short(programs: &Path) -> Result<(), String> {
    test(programs, false, &[])
}

fn test(programs: &Path, is_long: bool, words: &[&str]) -> Result<(), String> {
    let mut test = setup::cargo();
    // With a single package, cargo would rebuild the dependencies with other features.
    test.args(["test", "--release", "--workspace", "--test", "e2e", "--"]).args(words);
    if is_long && std::env::var_os("INSTAR_CAMPAIGN").is_none() {
        test.env("INSTAR_CAMPAIGN", LONG_SCALE);
    }
    setup::run(test.env("INSTAR_RELEASED", programs))
}
