//! The *history ID*, which tells apart clusters that have the same cluster and member IDs, such as a cluster
//! and a copy restored from its backup.
//!
//! A bootstrap, a restore and `--force-new-cluster` each begin a history. The ID is random. Members are
//! created and restored independently, so they agree on the ID through a log entry, `BeginHistory`. Until a
//! member applies that entry, it has no history, or after a restore knows only the history that it was
//! restored from. During that time, only the *data incarnations* (the random IDs of the members' data
//! directories) keep other clusters out (`peer_service::identity`).
//!
//! A history that leaves another one must not reuse its revisions, log indices or terms. Nobody knows how far
//! the other history got, so the new numbers come from the clock, which runs faster than any of them.
//!
//! Invariant: once a member has a history ID, only a forced `BeginHistory` changes it.

use prost::Message;
use proto::instar::log::history::Origin;
use proto::instar::log::host_command::Kind;
use proto::instar::log::{BeginHistory, History, HostCommand, SkipRevisions};

use super::clock::wall_time_ms;
use super::types::Command;

/// No encoded `BeginHistory` is longer, so longer commands need not be decoded.
const COMMAND_BYTES_MAX: usize = 32;
/// A clock outside the years 2023 to 2112 counts as the nearer bound. Up to the end of that range, revisions
/// stay far below 2^53, which is the limit of exact numbers in JavaScript.
const CLOCK_MS: (u64, u64) = (1_700_000_000_000, (1 << 52) / 1_000);
/// The least that a revision or an index rises by.
const MIN_SKIP: u64 = 1_000_000;
/// What it rises by if it is more than `CLOCK_TOLERANCE` ahead of the clock, which then says nothing.
const SKIP_WITHOUT_CLOCK: u64 = 1_000_000_000;
const CLOCK_TOLERANCE: u64 = 60_000_000;
/// A term rises by at least this much.
const MIN_TERM_SKIP: u64 = 1_000;

/// The revision or index that follows `last` after a skip: normally the time in microseconds.
pub fn skipped_to(last: u64, skip: SkipRevisions) -> u64 {
    let clock = skip.wall_time_ms.clamp(CLOCK_MS.0, CLOCK_MS.1) * 1_000;
    let is_clock_behind = last > clock + CLOCK_TOLERANCE;
    clock.max(last.saturating_add(if is_clock_behind { SKIP_WITHOUT_CLOCK } else { MIN_SKIP }))
}

pub fn skip_now() -> SkipRevisions {
    SkipRevisions { wall_time_ms: wall_time_ms() }
}

/// The first term of a history that leaves another in the term `last`: normally the time in milliseconds.
pub(crate) fn term_after(last: u64) -> u64 {
    wall_time_ms().min(CLOCK_MS.1).max(lowest_term_after(last))
}

fn lowest_term_after(last: u64) -> u64 {
    last.saturating_add(MIN_TERM_SKIP).max(CLOCK_MS.0)
}

/// Whether this is the history of a restored cluster that must not serve or write yet.
pub fn is_pending(history: Option<History>) -> bool {
    history.is_some_and(|history| history.id == 0)
}

/// The term in which a restored history must begin, if a leader's `term` is too low for that.
pub fn term_to_begin(history: Option<History>, term: u64) -> Option<u64> {
    let last = history.filter(|history| history.id == 0)?.ancestor_term;
    (term < lowest_term_after(last)).then(|| term_after(last))
}

/// Whether a command begins a history, instead of repeating an earlier command.
pub fn has_effect(current: Option<History>, begin: BeginHistory) -> bool {
    begin.is_forced || current.is_none_or(|current| current.id == 0)
}

/// A command that begins a history with a new ID.
pub fn begin_command(is_forced: bool, skip: Option<SkipRevisions>) -> Kind {
    Kind::BeginHistory(BeginHistory { id: rand::random_range(1..=u64::MAX), is_forced, skip })
}

pub fn as_begin(command: &Command) -> Option<BeginHistory> {
    if !command.for_host || command.request.len() > COMMAND_BYTES_MAX {
        return None;
    }
    match HostCommand::decode(command.request.clone()).ok()?.kind? {
        Kind::BeginHistory(begin) => Some(begin),
        _ => None,
    }
}

/// The history after a command that finds the store at this revision.
pub fn begun(current: Option<History>, begin: BeginHistory, revision: u64) -> History {
    let new = |origin: Origin, ancestor_id| History {
        id: begin.id,
        origin: origin.into(),
        ancestor_id,
        revision,
        ..History::default()
    };
    match current {
        None => new(Origin::First, 0),
        Some(restored) if restored.id == 0 => History { id: begin.id, ..lineage(&restored) },
        Some(current) if begin.is_forced => new(Origin::Forced, current.id),
        Some(current) => current,
    }
}

/// Whether two members certainly have different histories.
pub fn are_foreign(one: &History, other: &History) -> bool {
    if one.id != 0 && other.id != 0 {
        return one.id != other.id;
    }
    lineage(one) != lineage(other)
}

/// Only the fields that say where a history comes from.
fn lineage(&History { origin, ancestor_id, revision, .. }: &History) -> History {
    History { origin, ancestor_id, revision, ..History::default() }
}

/// Whether `history` was restored or forced from `ancestor`. An ancestor without an ID never matches,
/// although a cluster's first history has 0 as its `ancestor_id`.
pub fn descends_from(history: &History, ancestor: &History) -> bool {
    ancestor.id != 0 && history.ancestor_id == ancestor.id
}

/// Names a history in a message.
pub fn describe(history: &History) -> String {
    let History { id, ancestor_id, revision, .. } = history;
    let name = if *id == 0 { "a new history".to_owned() } else { format!("history {id:016x}") };
    match history.origin() {
        Origin::First => name,
        Origin::Restored if *ancestor_id == 0 => {
            format!("{name} (restored at revision {revision})")
        }
        Origin::Restored => {
            format!("{name} (restored from history {ancestor_id:016x} at revision {revision})")
        }
        Origin::Forced => format!(
            "{name} (left history {ancestor_id:016x} at revision {revision} by --force-new-cluster)"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(id: u64, is_forced: bool) -> BeginHistory {
        BeginHistory { id, is_forced, skip: None }
    }

    fn restored(ancestor_id: u64, revision: u64) -> History {
        History { origin: Origin::Restored.into(), ancestor_id, revision, ..History::default() }
    }

    #[test]
    fn first_command_wins_and_a_forced_one_records_its_ancestor() {
        let first = begun(None, begin(1, false), 10);
        assert_eq!(begun(Some(first), begin(2, false), 20), first);
        let forced = begun(Some(first), begin(3, true), 30);
        assert_eq!((forced.id, forced.ancestor_id, forced.revision), (3, 1, 30));
        assert!(are_foreign(&first, &forced));
    }

    #[test]
    fn restored_member_belongs_only_to_a_history_from_the_same_backup() {
        let ancestor = begun(None, begin(1, false), 1);
        let waiting = restored(1, 50);
        let [once, twice] = [2, 3].map(|id| begun(Some(waiting), begin(id, false), 1_050));
        assert_eq!((once.ancestor_id, once.revision), (1, 50));
        assert!(!are_foreign(&waiting, &once) && !are_foreign(&waiting, &waiting));
        assert!(are_foreign(&waiting, &ancestor) && are_foreign(&waiting, &restored(1, 40)));
        assert!(are_foreign(&once, &twice));
    }

    #[test]
    fn first_history_does_not_descend_from_one_without_an_id() {
        let first = begun(None, begin(1, false), 1);
        assert!(descends_from(&restored(1, 50), &first));
        assert!(!descends_from(&first, &restored(1, 50)));
    }

    #[test]
    fn skip_follows_the_clock_and_survives_a_wrong_one() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let after = |last, wall_time_ms| skipped_to(last, SkipRevisions { wall_time_ms });
        let first = after(5, NOW_MS);
        assert_eq!(first, NOW_MS * 1_000);
        for backup in [5, first + 9] {
            assert_eq!(after(backup, NOW_MS + 2_000), first + 2_000_000, "whatever the backup");
        }
        assert_eq!(after(first, NOW_MS), first + MIN_SKIP);
        assert_eq!(after(5, 0), CLOCK_MS.0 * 1_000);
        assert_eq!(after(first, 0), first + SKIP_WITHOUT_CLOCK);
        assert!(after(after(5, u64::MAX), u64::MAX) < 1 << 53);
    }

    #[test]
    fn restored_history_raises_its_term_once() {
        for ancestor_term in [7, 1 << 60] {
            let history = Some(History { ancestor_term, ..restored(1, 50) });
            let term = term_to_begin(history, 1).expect("a higher term");
            assert!(term > ancestor_term && term_to_begin(history, term).is_none());
            assert_eq!(term_to_begin(Some(begun(history, begin(2, false), 50)), 1), None);
        }
    }

    #[test]
    fn command_is_recognised() {
        let Kind::BeginHistory(expected) = begin_command(true, Some(skip_now())) else {
            panic!("another kind")
        };
        assert_eq!(as_begin(&Command::of_host(Kind::BeginHistory(expected))), Some(expected));
        assert_eq!(as_begin(&Command::default()), None);
    }
}
