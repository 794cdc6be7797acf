//! Checks the standard modules in `modules/`, which are a workspace of their own.

use std::process::Command;

use crate::{lints, setup};

pub fn check_format() -> Result<(), String> {
    setup::run(
        setup::cargo().current_dir(setup::workspace().join("modules")).args(["fmt", "--check"]),
    )
}

pub fn test() -> Result<(), String> {
    setup::run(cargo().args(["test", "--quiet", "--locked"]))
}

pub fn cargo() -> Command {
    let mut cargo = lints::cargo_for_tests();
    cargo.current_dir(setup::workspace().join("modules"));
    cargo.env("CARGO_TARGET_DIR", setup::target_directory().join("modules"));
    cargo
}
