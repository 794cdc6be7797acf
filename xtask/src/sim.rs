//! Builds and runs the simulator in `tests/sim`, which has the options.

use std::process::Command;

use crate::setup;

/// Uses the test build, whose assertions find more. `--release` runs more seeds per hour.
pub fn run(options: &[impl AsRef<str>]) -> Result<(), String> {
    let (release, options): (Vec<&str>, Vec<&str>) =
        options.iter().map(AsRef::as_ref).partition(|option| *option == "--release");
    let (directory, cache) = if release.is_empty() {
        setup::build_for_tests(&["--bin", "sim"])?;
        (setup::test_directory(), "sim")
    } else {
        setup::wasm_target()?;
        setup::run(setup::cargo().args(["build", "--release", "--package", "sim"]))?;
        // A release runs both builds at the same time.
        (setup::release_directory(), "sim-release")
    };
    let mut sim = Command::new(directory.join("sim"));
    setup::run(sim.arg("--cache").arg(setup::target_directory().join(cache)).args(options))
}
