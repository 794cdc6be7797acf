//! Runs clippy on the Rust code.
//!
//! `cargo clippy` shares nothing with a build, so it would compile all dependencies and our crates
//! again. A run that needs both therefore makes the test build with clippy as the compiler.
//!
//! Invariant: Cargo keeps what clippy has compiled apart from what rustc has. A crate is thus never
//! taken as linted because a plain build has left it in `target`.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{library, setup};

static IS_PART_OF_THE_BUILD: AtomicBool = AtomicBool::new(false);

/// Makes all test builds of this process lint. Call it before the first of them.
pub fn include_in_test_builds() {
    IS_PART_OF_THE_BUILD.store(true, Ordering::Relaxed);
}

/// A cargo command that builds or runs tests in the `dev` profile.
pub fn cargo_for_tests() -> Command {
    let mut cargo = setup::cargo();
    if IS_PART_OF_THE_BUILD.load(Ordering::Relaxed) {
        // Not as a variable, which the projects that the tests build would inherit.
        let wrapper = setup::workspace().join("xtask/clippy-wrapper");
        cargo.arg(format!("--config=build.rustc-workspace-wrapper={wrapper:?}"));
    }
    cargo
}

pub fn run() -> Result<(), String> {
    lint(&mut cargo_for_tests(), &["--workspace", "--all-targets"])?;
    lint(&mut library::cargo(), &["--locked", "--all-targets"])?;
    // The glue between the SDK and the host exists only on this target.
    clippy(&mut setup::cargo(), &["--package=instar-sdk", "--target=wasm32-unknown-unknown"])
}

fn lint(cargo: &mut Command, targets: &[&str]) -> Result<(), String> {
    if IS_PART_OF_THE_BUILD.load(Ordering::Relaxed) {
        setup::run(cargo.arg("build").args(targets))
    } else {
        clippy(cargo, targets)
    }
}

fn clippy(cargo: &mut Command, targets: &[&str]) -> Result<(), String> {
    setup::run(cargo.arg("clippy").args(targets).args(["--", "--deny", "warnings"]))
}
