//! The compatibility test: this tree against the binaries of a released commit (`released`).
//!
//! Its cases are in `tests/tests/e2e/upgrades`, and run only if `INSTAR_RELEASED` is set.

use crate::{e2e, released, setup};

/// The long form's default for `INSTAR_CAMPAIGN`, which multiplies the duration of each step's
/// load.
const LONG_SCALE: &str = "4";
const OPTIONS: &str = "the options are --with COMMIT, --short, --build and --record";

/// Runs the cases whose names contain one of the given words, or all of them.
pub fn run(options: &[String]) -> Result<(), String> {
    let (mut commit, mut flags, mut words) = (None, Vec::new(), Vec::new());
    let mut options = options.iter().map(String::as_str);
    while let Some(option) = options.next() {
        match option {
            "--with" => commit = Some(options.next().ok_or(OPTIONS)?),
            "--short" | "--build" | "--record" => flags.push(option),
            _ if option.starts_with('-') => return Err(format!("{OPTIONS}, not {option:?}")),
            word => words.push(word),
        }
    }
    let programs = released::programs(commit)?;
    if flags.contains(&"--build") {
        println!("{}", programs.display());
        return Ok(());
    }
    let mut test = e2e::on_test_build()?;
    if flags.contains(&"--record") {
        test.env("INSTAR_RECORD", "1");
    } else if !flags.contains(&"--short") && std::env::var_os("INSTAR_CAMPAIGN").is_none() {
        test.env("INSTAR_CAMPAIGN", LONG_SCALE);
    }
    setup::run(test.args(words).env("INSTAR_RELEASED", programs))
}
