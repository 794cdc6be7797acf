//! Runs the cargo that built this binary, for tests that build artifacts themselves.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// Prefixes of the variables that cargo sets for the test's own package. Build scripts that read
/// them (aws-lc-sys's, for example) would see a change and rebuild all their dependents, which added
/// seven minutes to the first test case.
const PACKAGE_VARIABLE_PREFIXES: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// For the build of a project that a test throws away: debug information and incremental state
/// would only cost time.
pub const THROWAWAY_BUILD: [(&str, &str); 2] =
    [("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")];

/// A cargo command without this package's variables, as if started from a shell.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if PACKAGE_VARIABLE_PREFIXES.iter().any(|start| name.starts_with(start)) {
            command.env_remove(&*name);
        }
    }
    command
}

/// The directory with the programs of this binary's profile, such as `target/debug`. A test's binary is
/// somewhere below it.
pub fn profile_directory() -> Result<PathBuf> {
    let this = std::env::current_exe().context("locate this binary")?;
    let found = this.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    found.map(Path::to_owned).with_context(|| format!("cargo has not built {}", this.display()))
}
