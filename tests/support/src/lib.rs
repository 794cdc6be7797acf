//! A development dependency of most crates with tests. Its manifest gives them all the same compiled
//! dependencies, and its functions report a test that cannot run.
//!
//! Invariant: no binary that users get depends on this crate.

use std::env;
use std::fs::OpenOptions;
use std::io::Write;
use std::process::Command;

/// The file in which `cargo xtask test` collects what a step has skipped.
const SKIPPED_FILE: &str = "INSTAR_SKIPPED";

/// Whether `program --version` succeeds. If not, the calling unit test is [skipped](skip).
pub fn has_program(program: &str) -> bool {
    let works = Command::new(program).arg("--version").output().is_ok_and(|it| it.status.success());
    if !works {
        skip(&format!("{program} is not installed"));
    }
    works
}

/// Reports that the calling unit test cannot run, which libtest would count as a pass.
///
/// # Panics
/// In CI, where nothing may be skipped.
pub fn skip(reason: &str) {
    assert!(env::var_os("CI").is_none(), "CI is set, so this test may not be skipped: {reason}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a unit test");
    // libtest would capture `eprintln!`.
    writeln!(std::io::stderr(), "{test} skipped: {reason}").expect("write to stderr");
    list_as_skipped(test, reason);
}

/// Adds a test to the final report of `cargo xtask test`, if that runs it.
pub fn list_as_skipped(test: &str, reason: &str) {
    let Some(path) = env::var_os(SKIPPED_FILE) else { return };
    let line = format!("{test}: {}\n", reason.lines().next().unwrap_or_default());
    let file = OpenOptions::new().append(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("list the skipped test");
}
