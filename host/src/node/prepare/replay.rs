//! Replays the last log entries with a machine that is being prepared, and discards its writes.
//!
//! Every member does this in parallel with the apply thread, on the view at which the upload
//! completed, and reports a digest of the results through the log. If two digests differ, the
//! machine behaves differently across members, for example because one miscompiled it, and it
//! cannot be activated (`schema::compare_dry_runs`).
//!
//! - A member reports a digest only for the same entries on the same state. It has none if it has
//!   restarted, installed a snapshot, purged those entries or timed out. An activation neither
//!   waits for such a member's digest nor compares it.
//! - Each entry gets a fresh instance and little fuel, as on probation. The replay ends at the
//!   first fault.
//! - Then one instance runs all the entries, as it would after `finalise`, when batch sizes differ
//!   between members. A different result means that the machine wrongly keeps state in memory, and
//!   it is rejected.
//! - Last, the machine rebuilds the derived tables, as it must at every startup.
//!
//! For a machine with another schema, members compare the writes of its migration instead. The
//! other checks still apply.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, slice};

use instar_config::limits;
use instar_env::thread::spawn_blocking;
use instar_storage::{AppliedState, Overlay, View};
use proto::instar::log as pb;
use xxhash_rust::xxh3::Xxh3;

use crate::apply::entries::command_of;
use crate::raft::log::store::LogStore;
use crate::raft::types::Entry;
use crate::runtime::{self, Machine, StepError};

/// The commands to replay on an upload view. Empty if the log cannot be read.
pub(crate) async fn read_commands(log: &LogStore, upload_view: &View) -> Vec<runtime::Entry> {
    let log = log.clone();
    let applied_state = upload_view.applied_state().clone();
    let read = move || last_commands(|first, last| log.read_chunk(first, last), &applied_state);
    match spawn_blocking(read).await {
        Ok(Ok(commands)) => commands,
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot read the last entries for a dry run");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

/// The commands of the last entries up to `applied_state`, renumbered to follow it. Empty if the
/// log lacks any of them. `log` reads a range of entries, and may return only a non-empty prefix of
/// it.
pub fn last_commands(
    log: impl Fn(u64, u64) -> io::Result<Vec<Entry>>,
    applied_state: &AppliedState,
) -> io::Result<Vec<runtime::Entry>> {
    let last = applied_state.applied_index();
    // Entry 0 is the first membership.
    let mut next = (last + 1).saturating_sub(limits::REPLAYED_ENTRIES).max(1);
    let mut commands = Vec::new();
    let mut bytes = 0;
    while next <= last {
        let chunk = log(next, last)?;
        if chunk.first().is_none_or(|first| first.log_id.index != next) {
            return Ok(Vec::new());
        }
        next += chunk.len() as u64;
        for command in chunk.iter().filter_map(command_of).filter(|command| !command.for_host) {
            // The limit must not depend on chunk boundaries, which differ between members.
            if bytes >= limits::REPLAYED_BYTES {
                return Ok(commands);
            }
            bytes += command.request.len();
            let index = last + 1 + commands.len() as u64;
            let time_ms = applied_state.time_ms;
            let command = command.request.clone();
            commands.push(runtime::Entry { index, time_ms, command });
        }
    }
    Ok(commands)
}

/// Replays `commands` and returns the digest of the results. Returns `None` if there are no
/// commands or the replay exceeds `timeout`. Each of the later checks gets the same timeout.
///
/// # Errors
/// The machine is nondeterministic, so members that ran it would diverge.
pub fn replay(
    machine: &Machine,
    view: Arc<View>,
    commands: &[runtime::Entry],
    timeout: Duration,
) -> Result<Option<pb::Rehearsal>, StepError> {
    let started = Instant::now();
    let mut revision = view.applied_state().revision;
    let mut overlay = scratch_overlay(machine, &view);
    let mut entries = 0;
    let mut hasher = Xxh3::new();
    let mut digests = Vec::new();
    let mut is_whole = true;
    for command in commands {
        is_whole = started.elapsed() < timeout;
        if !is_whole {
            break;
        }
        let applied = machine.apply_on_probation(overlay, revision, slice::from_ref(command), 0);
        let applied = applied.map_err(|error| error.failure)?;
        let Some(outcome) = applied.outcomes.first() else { return Ok(None) };
        entries += 1;
        hasher.update(&outcome.digest.to_le_bytes());
        revision = outcome.revision;
        overlay = applied.overlay;
        if outcome.fault.is_some() {
            break;
        }
        digests.push(outcome.digest);
        if overlay.rows_written() >= limits::DRY_RUN_ROWS {
            break;
        }
    }
    let took_us = started.elapsed().as_micros() as u64;
    check_stateless(machine, &view, &commands[..digests.len()], &digests, timeout)?;
    machine.dry_run_rebuild(&overlay, timeout)?;
    if !is_whole || entries == 0 {
        return Ok(None);
    }
    Ok(Some(pb::Rehearsal {
        took_us,
        is_whole,
        index: view.applied_state().applied_index(),
        written: hasher.digest(),
        entries,
        ..pb::Rehearsal::default()
    }))
}

/// Checks, as far as the timeout allows, that running all commands in one instance gives the same
/// digests as `alone`, which come from a fresh instance per command.
fn check_stateless(
    machine: &Machine,
    view: &Arc<View>,
    commands: &[runtime::Entry],
    alone: &[u128],
    timeout: Duration,
) -> Result<(), StepError> {
    let started = Instant::now();
    let keep_going = move || started.elapsed() < timeout;
    let applied = machine.apply_while(
        scratch_overlay(machine, view),
        view.applied_state().revision,
        commands,
        keep_going,
    );
    let together = applied.map_err(|error| error.failure)?.outcomes;
    if together.iter().zip(alone).all(|(outcome, digest)| outcome.digest == *digest) {
        Ok(())
    } else {
        Err(StepError::Nondeterministic(
            "it keeps state in memory between entries, so members would diverge".to_owned(),
        ))
    }
}

/// A scratch overlay that also has the machine's new tables.
fn scratch_overlay(machine: &Machine, view: &Arc<View>) -> Overlay {
    let mut overlay = Overlay::new(view.clone());
    overlay.declare(&machine.description().tables);
    overlay
}
