//! Extracts commands from log entries, and advances the applied state past them.
//!
//! Sizes in parentheses are in bytes, and numbers are little-endian. Each applied command updates the digest in three
//! steps, each of which computes an XXH3-128 hash.
//!
//! 1. **The writes hash** covers the command's writes in call order, including writes to derived tables. Each write is:
//!    operation (1; 1 for put, 2 for delete), table (4), key length (4), value length (4), key, value. A range deletion
//!    counts as one deletion for each row that it found, in ascending order.
//! 2. **The outcome hash** covers the writes hash (16), followed by these fields, each encoded as its length (8) and
//!    its bytes:
//!    - for a success, an empty field and the response body;
//!    - for a rejection, the gRPC code (4) and, in `wasmtime-48/3` only, the message;
//!    - the revision after the command (8);
//!    - for each event, its table (4) and its key.
//! 3. **The new digest** covers the previous digest (16), the entry's index (8), and the outcome hash (16).
//!
//! If modules are involved in an entry, step 3 uses an extended outcome hash. It covers the outcome hash of each step
//! of the entry that was not undone (16 each), the hash of the writes to the host's table (16, computed as in step 1),
//! and, unless the request was rejected, the response body that the client receives.
//!
//! Entries without a command, and entries whose command was proposed for another term, leave the digest unchanged. The
//! initial digest is all zeros. In a state restored from a backup, it is the XXH3-128 of the rows, encoded as in a
//! snapshot.

use instar_env::RarePath;
use instar_raft::types::{self, Command, Entry, ProposalId};
use instar_runtime::Outcome;
use instar_storage::{AppliedId, AppliedState};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use xxhash_rust::xxh3::Xxh3;

use super::digests::Digest;

/// The command of an entry. Returns `None` for a command that is bound to another term than the
/// entry's. All members see the same two terms, so all of them skip it.
pub fn command_of(entry: &Entry) -> Option<&Command> {
    types::command(entry).filter(|command| is_in_term(command, entry))
}

/// The command of an entry, if it is a host command.
pub(crate) fn host_command_of(entry: &Entry) -> Option<&Command> {
    command_of(entry).filter(|command| command.for_host)
}

/// Decodes a host command. Returns `None` if this version does not know it.
pub fn kind_of(command: &Command) -> Option<Kind> {
    pb::HostCommand::decode(command.request.clone()).ok()?.kind
}

/// The proposal of a command that is skipped because of its term.
pub(crate) fn out_of_term(entry: &Entry) -> Option<ProposalId> {
    let command = types::command(entry)?;
    if is_in_term(command, entry) {
        return None;
    }
    RarePath::ProposalOutOfTerm.reached();
    Some(command.origin)
}

fn is_in_term(command: &Command, entry: &Entry) -> bool {
    command.only_in_term == 0 || command.only_in_term == entry.log_id.leader_id.term
}

/// The machine's input for these entries. Timestamps never decrease, whatever the leaders stamped.
pub fn commands_of(entries: &[Entry], mut time_ms: u64) -> Vec<instar_runtime::Entry> {
    let mut commands = Vec::with_capacity(entries.len());
    for entry in entries {
        let Some(command) = command_of(entry) else { continue };
        time_ms = time_ms.max(command.time_ms);
        let index = entry.log_id.index;
        commands.push(instar_runtime::Entry { index, time_ms, command: command.request.clone() });
    }
    commands
}

/// Advances the applied state past the entries, and returns the state digest after each one.
pub fn advance(
    applied_state: &mut AppliedState,
    entries: &[Entry],
    commands: &[instar_runtime::Entry],
    outcomes: &[Outcome],
) -> Vec<Digest> {
    let mut digests = Vec::with_capacity(entries.len());
    let mut executed = commands.iter().zip(outcomes).peekable();
    for entry in entries {
        let index = entry.log_id.index;
        // An entry without a command leaves the digest unchanged.
        if let Some((command, outcome)) = executed.next_if(|(command, _)| command.index == index) {
            let mut digest = Xxh3::new();
            digest.update(&applied_state.digest.to_le_bytes());
            digest.update(&index.to_le_bytes());
            digest.update(&outcome.digest.to_le_bytes());
            applied_state.digest = digest.digest128();
            applied_state.time_ms = command.time_ms;
            applied_state.revision = outcome.revision;
        }
        digests.push(Digest { index, digest: applied_state.digest });
    }
    if let Some(last) = entries.last() {
        applied_state.applied = Some(AppliedId {
            term: last.log_id.leader_id.term,
            leader_id: last.log_id.leader_id.node_id,
            index: last.log_id.index,
        });
    }
    digests
}

/// Asserts that a batch continues the applied state: consecutive indices, one outcome per command,
/// and times and revisions that never decrease.
///
/// The first entry's index was checked when it arrived, and the runtime turns a guest that lowers
/// the revision into a fault. A violation is therefore a bug in the host.
pub(crate) fn assert_continues(
    applied_state: &AppliedState,
    entries: &[Entry],
    commands: &[instar_runtime::Entry],
    outcomes: &[Outcome],
) {
    let mut applied = applied_state.applied.map(|applied| applied.index);
    for entry in entries {
        let index = entry.log_id.index;
        assert!(
            applied.is_none_or(|applied| index == applied + 1),
            "entry {index} does not follow the applied index {applied:?}"
        );
        applied = Some(index);
    }
    assert_eq!(commands.len(), outcomes.len(), "every command must have one outcome");
    let times = commands.iter().map(|command| command.time_ms);
    assert!(
        [applied_state.time_ms].into_iter().chain(times).is_sorted(),
        "the replicated time went back"
    );
    debug_assert!(
        commands.iter().map(|command| command.index).eq(entries
            .iter()
            .filter(|entry| command_of(entry).is_some())
            .map(|entry| entry.log_id.index)),
        "each command of the entries is executed once, and in order"
    );
    let mut revision = applied_state.revision;
    for outcome in outcomes {
        assert!(
            outcome.revision >= revision,
            "the revision went back from {revision} to {}",
            outcome.revision
        );
        revision = outcome.revision;
    }
}
