//! Skips a case that cannot run here. Each macro returns from the function that it is used in.

use std::process::Command;

/// Whether a program is in `PATH`.
pub fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// Skips the case, for the given reason, if the server under test is etcd.
#[macro_export]
macro_rules! needs_instar {
    ($ctx:expr) => {
        $crate::needs_instar!($ctx, "etcd does not have this feature")
    };
    ($ctx:expr, $reason:expr) => {
        if !$ctx.is_instar() {
            return Ok($crate::case::Verdict::Skipped($reason.into()));
        }
    };
}

/// Returns etcd's binaries, or skips the case if they cannot be built.
#[macro_export]
macro_rules! needs_etcd {
    () => {
        match $crate::cluster::etcd_programs() {
            Ok(programs) => programs,
            Err(reason) => return Ok($crate::case::Verdict::Skipped(reason)),
        }
    };
}

/// Skips the case if a program is not installed.
#[macro_export]
macro_rules! needs_program {
    ($program:literal) => {
        if !$crate::skip::is_installed($program) {
            return Ok($crate::case::Verdict::Skipped(
                concat!($program, " is not installed").into(),
            ));
        }
    };
}
