//! Checks the standard modules in `modules/`, which are a workspace of their own.

use crate::setup;

pub fn check_format() -> Result<(), String> {
    cargo(&["fmt", "--check"])
}

pub fn lint() -> Result<(), String> {
    cargo(&["clippy", "--locked", "--all-targets", "--", "--deny", "warnings"])
}

pub fn test() -> Result<(), String> {
    cargo(&["test", "--quiet", "--locked"])
}

fn cargo(arguments: &[&str]) -> Result<(), String> {
    let mut cargo = setup::cargo();
    cargo.current_dir(setup::workspace().join("modules")).args(arguments);
    setup::run(cargo.env("CARGO_TARGET_DIR", setup::target_directory().join("modules")))
}
