//! The *history ID*, which tells apart clusters that have the same cluster and member IDs, such as a cluster
//! and a copy restored from its backup.
//!
//! A bootstrap, a restore and `--force-new-cluster` each begin a history. The ID is random. Members are
//! created and restored independently, so they agree on the ID through a log entry, `BeginHistory`. Until a
//! member applies that entry, it has no history, or after a restore knows only the history that it was
//! restored from. During that time, only the *data incarnations* (the random IDs of the members' data
//! directories) keep other clusters out (`peer_service::identity`).
//!
//! Invariant: once a member has a history ID, only a forced `BeginHistory` changes it.

use prost::Message;
use proto::instar::log::history::Origin;
use proto::instar::log::host_command::Kind;
use proto::instar::log::{BeginHistory, History, HostCommand};

use super::types::Command;

/// No encoded `BeginHistory` is longer, so longer commands need not be decoded.
const COMMAND_BYTES_MAX: usize = 16;

/// A command that begins a history with a new ID.
pub fn begin_command(is_forced: bool) -> Kind {
    Kind::BeginHistory(BeginHistory { id: rand::random_range(1..=u64::MAX), is_forced })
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

/// The history after a command that is applied at this revision.
pub fn begun(current: Option<History>, begin: BeginHistory, revision: u64) -> History {
    let new = |origin: Origin, ancestor_id| History {
        id: begin.id,
        origin: origin.into(),
        ancestor_id,
        revision,
    };
    match current {
        None => new(Origin::First, 0),
        Some(restored) if restored.id == 0 => History { id: begin.id, ..restored },
        Some(current) if begin.is_forced => new(Origin::Forced, current.id),
        Some(current) => current,
    }
}

/// Whether two members certainly have different histories.
pub fn are_foreign(one: &History, other: &History) -> bool {
    if one.id != 0 && other.id != 0 {
        return one.id != other.id;
    }
    History { id: 0, ..*one } != History { id: 0, ..*other }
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
        BeginHistory { id, is_forced }
    }

    fn restored(ancestor_id: u64, revision: u64) -> History {
        History { id: 0, origin: Origin::Restored.into(), ancestor_id, revision }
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
    fn command_is_recognised() {
        let Kind::BeginHistory(expected) = begin_command(true) else { panic!("another kind") };
        assert_eq!(as_begin(&Command::of_host(Kind::BeginHistory(expected))), Some(expected));
        assert_eq!(as_begin(&Command::default()), None);
    }
}
