//! Checks the standard modules in `modules/`, which are a workspace of their own.

use std::path::PathBuf;
use std::process::Command;

use crate::setup;

pub fn check_format() -> Result<(), String> {
    setup::run(setup::cargo().current_dir(directory()).args(["fmt", "--check"]))
}

/// Runs the lints and the unit tests at low priority, so that end-to-end tests can run in parallel.
pub fn test() -> Result<(), String> {
    let run = |command: &str, arguments: &[&str]| {
        let mut cargo = Command::new("nice");
        cargo.current_dir(directory()).arg(setup::cargo().get_program());
        cargo.args([command, "--quiet", "--locked", "--target-dir"]);
        setup::run(cargo.arg(setup::target_directory().join("modules")).args(arguments))
    };
    run("clippy", &["--all-targets", "--", "--deny", "warnings"])?;
    run("test", &[])
}

fn directory() -> PathBuf {
    setup::workspace().join("modules")
}
