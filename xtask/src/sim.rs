//! Builds and runs the simulator in `tests/sim`, which has the options.

use std::process::Command;

use crate::setup;

/// What `cargo xtask test` runs. The seeds are fixed, so that a commit always has the same result.
pub const CI_OPTIONS: [&str; 5] = ["--check", "--from", "1", "--seconds", "120"];

pub fn run(options: &[impl AsRef<std::ffi::OsStr>]) -> Result<(), String> {
    setup::build("the simulator", &["--bin", "sim"])?;
    let mut sim = Command::new(setup::release_directory().join("sim"));
    setup::run(sim.arg("--cache").arg(setup::target_directory().join("sim")).args(options))
}
