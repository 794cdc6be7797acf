//! The compatibility test: this tree against the programs of the released commit (`released`).
//!
//! Its cases are in `tests/tests/e2e/upgrades`. They run only when they are told where the released programs are.

use std::path::Path;

use crate::{released, setup};

/// `INSTAR_CAMPAIGN` of the long form, unless that is set: the load at each step lasts this many times as long.
const LONG_CAMPAIGN: &str = "4";

/// Builds what is missing, and runs the cases whose names contain one of the words; all without words.
pub fn run(options: &[String]) -> Result<(), String> {
    let (flags, words): (Vec<&str>, Vec<&str>) =
        options.iter().map(String::as_str).partition(|option| option.starts_with('-'));
    if let Some(other) = flags.iter().find(|flag| !["--short", "--build"].contains(flag)) {
        return Err(format!("the options are --short and --build, not {other:?}"));
    }
    setup::wasm_target()?;
    released::check_history()?;
    setup::run(setup::cargo().args(["build", "--release", "--workspace", "--bins", "--tests"]))?;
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
    // Not of one package: cargo would build its dependencies again, with other features.
    test.args(["test", "--release", "--workspace", "--test", "e2e", "--"]).args(words);
    if is_long && std::env::var_os("INSTAR_CAMPAIGN").is_none() {
        test.env("INSTAR_CAMPAIGN", LONG_CAMPAIGN);
    }
    setup::run(test.env("INSTAR_RELEASED", programs))
}
