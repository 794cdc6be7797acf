//! What of a machine's figures is well, and how the rest is mended. Nothing is measured here.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use proto::AlarmKind;

use super::clock::Difference;
use crate::go;

/// A connection is a file.
const FILES_LEAST: u64 = 16_384;
/// etcd's advice: the 99th percentile of a sync stays below it.
const SYNC_WITHIN: Duration = Duration::from_millis(10);
/// Servers tell their time in whole seconds, and a busy machine is late.
const CLOCK_WITHIN: Duration = Duration::from_secs(3);
/// What a disk has to have free beside what a member may need at once: there must be time to do something.
const ROOM_LEAST: u64 = 512 << 20;

#[derive(Debug, PartialEq, Eq)]
pub enum Judgement {
    Well(String),
    /// What is wrong, and what to do.
    Mend(String, &'static str),
}

/// Of the limits of this process, as the kernel lists them.
pub fn open_files(limits: &str) -> Judgement {
    let row = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    // Soft, then hard; the server raises the one to the other.
    let hard = row.and_then(|row| row.split_whitespace().nth(1));
    match hard.map(|hard| (hard, hard.parse::<u64>())) {
        None => Judgement::Well("open files: this system does not say".to_owned()),
        Some((_, Ok(count))) if count < FILES_LEAST => Judgement::Mend(
            format!("open files: at most {count}, and each client is one"),
            "raise it: LimitNOFILE= in the unit, `ulimits` in compose, or ulimit -Hn",
        ),
        Some((hard, _)) => Judgement::Well(format!("open files: {hard}")),
    }
}

/// Of how long a write takes until it is on the disk.
pub fn disk(directory: &Path, took: Duration) -> Judgement {
    let (shown, how_long) = (directory.display(), go::duration(took));
    let text = format!("disk: a sync in {shown} takes {how_long} (slowest but one)");
    match took <= SYNC_WITHIN {
        true => Judgement::Well(text),
        false => Judgement::Mend(
            text,
            "more than 10 ms delay every write: use a local SSD, and share it with nobody",
        ),
    }
}

/// Of what is free on a disk. To be defragmented, or sent a snapshot, a state needs as much again as it takes.
pub fn room(place: &str, free_bytes: u64, state_bytes: u64) -> Judgement {
    let text = format!("{place}: its disk has {} free", go::size(free_bytes));
    match free_bytes >= state_bytes.saturating_add(ROOM_LEAST) {
        true => Judgement::Well(text),
        false => Judgement::Mend(
            text,
            "make room there before it is full: a member whose disk is full ends, and loses nothing",
        ),
    }
}

/// Of a directory that nothing can be written in.
pub fn unwritable(directory: &Path, error: &io::Error) -> Judgement {
    let how = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "make room there: a member whose disk is full ends, and loses nothing"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "mount it for writing; the kernel's log says whether its disk has failed"
        }
        _ => "name the directory that the data will be in with --data-dir",
    };
    let (shown, why) = (directory.display(), go::io_error(error));
    Judgement::Mend(format!("disk: cannot write in {shown} ({why})"), how)
}

/// What to do where somebody listens, and does not answer us. `hint` says why there is no connection, if that is so.
pub fn taken(by: &str, hint: &str) -> String {
    let how = match hint {
        "" => {
            "if that is the server, see its log, and whether its URL is https://; otherwise end it, or have the server \
             listen elsewhere"
        }
        hint => hint,
    };
    format!("the port belongs to {by}: {how}")
}

/// Of what a member says itself that is wrong.
pub fn complaint(address: &str, error: &str) -> Judgement {
    let how = match error.contains(AlarmKind::Stalled.name()) {
        true => "that member's log says what it lacks; it takes the alarm back by itself",
        false => "`alarm list` has more; mend the reason, then `alarm disarm`",
    };
    Judgement::Mend(format!("{address}: {}", error.trim_end()), how)
}

pub fn clock(address: &str, clock: &Difference) -> Judgement {
    if clock.apart <= CLOCK_WITHIN {
        return Judgement::Well(format!("{address} has the time of this machine"));
    }
    let apart = go::duration(Duration::from_secs(clock.apart.as_secs()));
    let place = if clock.is_ahead { "ahead of" } else { "behind" };
    Judgement::Mend(
        format!("{address}: its clock is {apart} {place} this machine's"),
        "have both follow the same time servers: certificates and logs go by the clock",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_well(judgement: &Judgement) -> bool {
        matches!(judgement, Judgement::Well(_))
    }

    #[test]
    fn few_files_are_to_be_mended() {
        let limits = |hard: &str| {
            format!(
                "Limit                     Soft Limit           Hard Limit           Units     \n\
                 Max processes             100                  100                  processes \n\
                 Max open files            1024                 {hard:<21}files     \n"
            )
        };
        let Judgement::Mend(what, _) = open_files(&limits("4096")) else { panic!("4096 are few") };
        assert_eq!(what, "open files: at most 4096, and each client is one");
        for (hard, said) in
            [("524288", "open files: 524288"), ("unlimited", "open files: unlimited")]
        {
            assert_eq!(open_files(&limits(hard)), Judgement::Well(said.to_owned()));
        }
        assert!(is_well(&open_files("")));
    }

    #[test]
    fn a_slow_disk_is_to_be_mended() {
        let disk = |took_ms| disk(Path::new("/data"), Duration::from_millis(took_ms));
        assert!(is_well(&disk(2)));
        let Judgement::Mend(what, _) = disk(25) else { panic!("25 ms are slow") };
        assert_eq!(what, "disk: a sync in /data takes 25ms (slowest but one)");
    }

    /// The doctor found nothing to mend a minute before the disk was full.
    #[test]
    fn a_disk_that_is_nearly_full_is_to_be_mended() {
        let room =
            |free_mb: u64, state_mb: u64| room("a:1", free_mb * 1_000_000, state_mb * 1_000_000);
        assert_eq!(room(2_000, 100), Judgement::Well("a:1: its disk has 2.0 GB free".to_owned()));
        assert!(!is_well(&room(2_000, 1_900)), "it cannot be defragmented");
        assert!(!is_well(&room(300, 0)));
    }

    /// On a full disk it said to name another directory, and of a member out of service to disarm its alarm.
    #[test]
    fn the_advice_is_for_what_was_found() {
        let how = |judgement| match judgement {
            Judgement::Mend(_, how) => how,
            Judgement::Well(what) => panic!("{what} is not well"),
        };
        let disk = |kind| how(unwritable(Path::new("/data"), &io::Error::from(kind)));
        assert!(disk(ErrorKind::StorageFull).starts_with("make room"));
        assert!(disk(ErrorKind::ReadOnlyFilesystem).starts_with("mount it for writing"));
        assert!(disk(ErrorKind::PermissionDenied).contains("--data-dir"));
        assert!(how(complaint("a:1", "memberID:7 alarm:NOSPACE ")).contains("alarm disarm"));
        assert!(how(complaint("a:1", "memberID:7 alarm:STALLED ")).contains("by itself"));
    }

    /// The server's certificate was over, and the advice was to end the server.
    #[test]
    fn a_server_that_turns_us_away_is_not_to_be_ended() {
        let expired = "cannot connect to https://a:1: certificate expired";
        let by = "instar (process 7)";
        assert_eq!(taken(by, expired), format!("the port belongs to {by}: {expired}"));
        assert!(taken(by, "").contains("https://"), "{}", taken(by, ""));
    }

    #[test]
    fn a_clock_that_is_off_is_to_be_mended() {
        let clock = |apart_ms, is_ahead| {
            clock("a:1", &Difference { apart: Duration::from_millis(apart_ms), is_ahead })
        };
        assert!(is_well(&clock(1_200, true)));
        for (is_ahead, place) in [(true, "ahead of"), (false, "behind")] {
            let Judgement::Mend(what, _) = clock(90_500, is_ahead) else { panic!("it is off") };
            assert_eq!(what, format!("a:1: its clock is 1m30s {place} this machine's"));
        }
    }
}
