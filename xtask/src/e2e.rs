//! Commands that run the end-to-end tests in `tests/tests/e2e`. Further arguments select cases.

use std::path::Path;
use std::process::Command;

use crate::{lints, setup};

/// Runs the cases against the test build, which has assertions and the simulator's hooks.
pub fn on_test_build() -> Result<Command, String> {
    setup::build_for_tests(&["--bins"])?;
    Ok(against(&setup::test_directory()))
}

/// Runs the cases against the binaries that `cargo xtask install` builds.
pub fn on_release_build() -> Result<Command, String> {
    setup::build_for_tests(&["--bins"])?;
    Ok(against(&setup::build_release(&["instar", "instarctl"])?))
}

/// `directory` has `instar` and `instarctl`.
pub fn against(directory: &Path) -> Command {
    let mut test = lints::cargo_for_tests();
    test.args(["test", "--package=tests", "--test", "e2e", "--", "--require-match"]);
    test.env("INSTAR_BINARY", directory.join("instar"));
    test
}
