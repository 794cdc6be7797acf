//! Finds the server binary, and formats the errors and exit statuses of child processes as Go does.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use crate::failure::Failure;
use crate::go;

/// Go's names for the Linux signals, starting at 1.
const SIGNALS: [&str; 31] = [
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
    "stack fault",
    "child exited",
    "continued",
    "stopped (signal)",
    "stopped",
    "stopped (tty input)",
    "stopped (tty output)",
    "urgent I/O condition",
    "CPU time limit exceeded",
    "file size limit exceeded",
    "virtual timer expired",
    "profiling timer expired",
    "window changed",
    "I/O possible",
    "power failure",
    "bad system call",
];

/// Formats an error from spawning a process.
pub fn spawn_error(program: &str, error: &io::Error) -> String {
    let quoted = go::quote(program.as_bytes());
    match error.kind() {
        io::ErrorKind::NotFound if !program.contains('/') => {
            format!("exec: {quoted}: executable file not found in $PATH")
        }
        _ => go::path_error("fork/exec", program, error),
    }
}

/// Formats an exit status.
pub fn exit_text(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or_default());
    };
    let known = usize::try_from(signal - 1).ok().and_then(|at| SIGNALS.get(at));
    let name = known.map_or_else(|| format!("signal {signal}"), |name| (*name).to_owned());
    let dumped = if status.core_dumped() { " (core dumped)" } else { "" };
    format!("signal: {name}{dumped}")
}

/// Finds the `instar` binary: the given path, else next to this binary, else in `PATH`.
pub fn server_program(given: &str) -> Result<PathBuf, Failure> {
    if !given.is_empty() {
        return Ok(given.into());
    }
    let own = std::env::current_exe()?;
    let sibling = own.canonicalize()?.parent().map(|directory| directory.join("instar"));
    Ok(sibling.filter(|path| path.is_file()).unwrap_or_else(|| Path::new("instar").to_owned()))
}
