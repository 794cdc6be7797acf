//! Collects the checks that a step of `cargo xtask test` has skipped.
//!
//! The step's own code and the tests that it starts (`tests/support`) append lines to one file.
//!
//! Invariant: with `CI` set, a check that cannot run fails.

use std::cell::RefCell;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;

const FILE_VARIABLE: &str = "INSTAR_SKIPPED";

thread_local! {
    /// The file of the step that this thread runs.
    static FILE: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
}

/// Reports that a check lacks a program.
pub fn skip(reason: &str) -> Result<(), String> {
    if std::env::var_os("CI").is_some() {
        return Err(reason.to_owned());
    }
    eprintln!("skipped: {reason}");
    let Some(path) = FILE.with_borrow(Clone::clone) else { return Ok(()) };
    let file = OpenOptions::new().append(true).open(&path);
    let line = reason.lines().next().unwrap_or_default();
    let written = file.and_then(|mut file| writeln!(file, "{line}"));
    written.map_err(|error| format!("{}: {error}", path.display()))
}

/// Lets the tests that a command runs report to the current step.
pub fn pass_to(command: &mut Command) {
    if let Some(path) = FILE.with_borrow(Clone::clone) {
        command.env(FILE_VARIABLE, path);
    }
}

/// Runs a step, or a part of one, whose `name` is unique in this process. Returns its result, and
/// what it has skipped.
pub fn collect<T>(name: &str, step: impl FnOnce() -> T) -> Result<(T, Vec<String>), String> {
    let path = setup::target_directory().join(format!("skipped-{name}-{}", std::process::id()));
    collect_in(&path, step).map_err(setup::at(&path))
}

fn collect_in<T>(path: &Path, step: impl FnOnce() -> T) -> io::Result<(T, Vec<String>)> {
    fs::write(path, "")?;
    let outer = FILE.replace(Some(path.to_owned()));
    let result = step();
    FILE.set(outer);
    let skipped = fs::read_to_string(path)?.lines().map(str::to_owned).collect();
    fs::remove_file(path)?;
    Ok((result, skipped))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_of_a_child_process_are_collected() {
        let path = std::env::temp_dir().join(format!("instar-skipped-{}", std::process::id()));
        let collected = collect_in(&path, || {
            let mut test = Command::new("sh");
            pass_to(test.args(["-c", r#"echo 'case: no Go' >> "$INSTAR_SKIPPED""#]));
            test.status().unwrap().success()
        });
        assert_eq!(collected.unwrap(), (true, vec!["case: no Go".to_owned()]));
    }
}
