//! Turns measurements of this host into findings with advice. This module does no I/O.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use instar_doctor::{CheckError, Finding, not_checked};

use super::clock::Difference;
use crate::failure::{Cause, Failure};
use crate::go;

/// Each client connection uses a file descriptor.
const OPEN_FILES_MIN: u64 = 16_384;
/// etcd's recommended limit for the 99th percentile of fsync latency.
const FSYNC_MAX: Duration = Duration::from_millis(10);
/// Allows for the one-second resolution of `Date`, and for delays on a busy host.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3);
/// Free space required beyond what a member may need at once, so that operators have time to react.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// Checks the open file limit in the text of `/proc/self/limits`.
pub fn open_files(limits: &str) -> Finding {
    let row = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    // The columns are soft, then hard. The server raises its soft limit to the hard one.
    let hard = row.and_then(|row| row.split_whitespace().nth(1));
    match hard.map(|hard| (hard, hard.parse::<u64>())) {
        None => not_checked("open files", "the limit is unknown on this system"),
        Some((_, Ok(count))) if count < OPEN_FILES_MIN => Finding::Problem(
            format!("open files: limited to {count}, and each client needs one"),
            "raise the limit: LimitNOFILE= in the systemd unit, `ulimits` in Compose, or ulimit \
             -Hn",
        ),
        Some((hard, _)) => Finding::Ok(format!("open files: {hard}")),
    }
}

/// Checks fsync latency.
pub fn disk(directory: &Path, took: Duration) -> Finding {
    let shown = directory.display();
    let how_long = go::duration(Duration::from_micros(took.as_micros() as u64));
    let text =
        format!("disk: fsync in {shown} takes {how_long} (the second slowest write of the test)");
    if took <= FSYNC_MAX {
        Finding::Ok(text)
    } else {
        Finding::Problem(text, "more than 10 ms slows down every write: use a dedicated local SSD")
    }
}

/// Checks the free disk space of a directory.
pub fn disk_space(place: &str, free_bytes: u64) -> Finding {
    let text = format!("{place}: its disk has {} free", go::size(free_bytes));
    if free_bytes >= FREE_BYTES_MIN {
        Finding::Ok(text)
    } else {
        Finding::Problem(text, "free up space: a member cannot write when its disk is full")
    }
}

/// Reports a directory that is not writable.
pub fn unwritable(directory: &Path, error: &io::Error) -> Finding {
    let advice = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "free up space: a member exits when its disk is full, without losing data"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "mount it read-write, and check the kernel log for disk errors"
        }
        _ => "pass the intended data directory with --data-dir",
    };
    let shown = directory.display();
    let why = go::io_error(error);
    Finding::Problem(format!("disk: cannot write in {shown} ({why})"), advice)
}

/// Advice for a port that is in use but does not respond.
pub fn port_in_use(by: &str) -> String {
    format!(
        "the port is in use by {by}: if that process is the server, it is frozen, so resume or \
         restart it; otherwise stop that process, or move the server to another port"
    )
}

pub fn clock(address: &str, clock: &Difference) -> Finding {
    if clock.apart <= CLOCK_SKEW_MAX {
        return Finding::Ok(format!("{address}: its clock matches this host's"));
    }
    let apart = go::duration(Duration::from_secs(clock.apart.as_secs()));
    let place = if clock.is_ahead { "ahead of" } else { "behind" };
    Finding::Problem(
        format!("{address}: its clock is {apart} {place} this host's"),
        "synchronise both hosts with the same time servers: certificates and logs depend on the \
         clock",
    )
}

impl CheckError for Failure {
    fn is_expected(&self) -> bool {
        is_denial(self) || self.is_unimplemented()
    }
}

fn is_denial(failure: &Failure) -> bool {
    [Cause::PermissionDenied, Cause::UserEmpty, Cause::UserNotFound].contains(&failure.cause)
}

/// The problem of a caller whom a check for root has refused. Without it, `doctor` would succeed
/// although most checks were skipped.
pub fn missing_role(failure: &Failure) -> Option<Finding> {
    is_denial(failure).then(|| {
        let summary = "most checks need the root role, which this user lacks".to_owned();
        Finding::Problem(summary, "run doctor with the password or the certificate of root")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_ok(finding: &Finding) -> bool {
        matches!(finding, Finding::Ok(_))
    }

    #[test]
    fn low_open_file_limit_is_a_problem() {
        let limits = |hard: &str| {
            format!(
                "Limit                     Soft Limit           Hard Limit           Units     \n\
                 Max processes             100                  100                  processes \n\
                 Max open files            1024                 {hard:<21}files     \n"
            )
        };
        let Finding::Problem(summary, _) = open_files(&limits("4096")) else {
            panic!("4096 is too low")
        };
        assert_eq!(summary, "open files: limited to 4096, and each client needs one");
        for (hard, expected) in
            [("524288", "open files: 524288"), ("unlimited", "open files: unlimited")]
        {
            assert_eq!(open_files(&limits(hard)), Finding::Ok(expected.to_owned()));
        }
        assert!(matches!(open_files(""), Finding::NotChecked(_)));
    }

    #[test]
    fn slow_disk_is_a_problem() {
        let disk = |took_ms| disk(Path::new("/data"), Duration::from_millis(took_ms));
        assert!(is_ok(&disk(2)));
        let Finding::Problem(summary, _) = disk(25) else { panic!("25 ms is too slow") };
        assert_eq!(
            summary,
            "disk: fsync in /data takes 25ms (the second slowest write of the test)"
        );
    }

    #[test]
    fn nearly_full_disk_is_a_problem() {
        let room = |free_mb: u64| disk_space("a:1", free_mb * 1_000_000);
        assert_eq!(room(2_000), Finding::Ok("a:1: its disk has 2.0 GB free".to_owned()));
        assert!(!is_ok(&room(300)));
    }

    #[test]
    fn advice_matches_the_cause() {
        let advice = |finding| match finding {
            Finding::Problem(_, advice) => advice,
            other => panic!("expected a problem: {other:?}"),
        };
        let disk = |kind| advice(unwritable(Path::new("/data"), &io::Error::from(kind)));
        assert!(disk(ErrorKind::StorageFull).starts_with("free up space"));
        assert!(disk(ErrorKind::ReadOnlyFilesystem).starts_with("mount it read-write"));
        assert!(disk(ErrorKind::PermissionDenied).contains("--data-dir"));
    }

    #[test]
    fn clock_skew_is_a_problem() {
        let clock = |apart_ms, is_ahead| {
            clock("a:1", &Difference { apart: Duration::from_millis(apart_ms), is_ahead })
        };
        assert!(is_ok(&clock(1_200, true)));
        for (is_ahead, place) in [(true, "ahead of"), (false, "behind")] {
            let Finding::Problem(summary, _) = clock(90_500, is_ahead) else {
                panic!("expected a problem")
            };
            assert_eq!(summary, format!("a:1: its clock is 1m30s {place} this host's"));
        }
    }
}
