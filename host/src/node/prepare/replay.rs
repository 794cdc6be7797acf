//! The last entries of the log, applied once more by a machine that is only prepared.
//!
//! Every member does so beside the apply thread, on the state behind the entry that brought the component's last piece, and
//! says what came of it through the log, as a digest. Where two differ, the machine does not do the same on all members, as
//! one that was compiled wrongly on one of them, and is not activated (`schema::compare_rehearsals`).
//!
//! - It is the same entries on the same state, or there is no digest: a member has none if it was restarted since, was sent a
//!   snapshot, has shortened its log too far, or takes too long. Nobody waits for one, and it is compared with none.
//! - Each entry has an instance of its own, and little fuel, as on probation. It ends with the first that the machine fails on.
//! - Then one instance is given all of them. Once a machine is finalised, members give it as many at once as they have, each
//!   others: one that makes something else of them now remembers entries, as none may, and is refused.
//! - At last it makes the derived rows anew, as it must on a member that starts.
//!
//! Of a machine of another schema the members compare what its migration writes (`migration`), and the rest of this holds as well.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, slice};

use instar_config::limits;
use instar_storage::{AppliedState, Overlay, View};
use proto::instar::log as pb;
use xxhash_rust::xxh3::Xxh3;

use super::MachineKeeper;
use crate::apply::command_of;
use crate::raft::types::Entry;
use crate::runtime::{self, Machine, StepError};

impl MachineKeeper {
    /// What a machine is to apply that has arrived with this state; nothing if the log cannot be read.
    pub(crate) async fn commands_behind(&self, arrival: &View) -> Vec<runtime::Entry> {
        let (log, mark) = (self.log.clone(), arrival.mark().clone());
        let read = move || last_commands(|first, last| log.portion(first, last), &mark);
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(commands)) => commands,
            Ok(Err(error)) => {
                tracing::warn!(%error, "the last entries cannot be read for a new machine");
                Vec::new()
            }
            Err(_) => Vec::new(),
        }
    }
}

/// The commands of the last entries that a state has, as if they came again behind it. None if the log lacks any of these
/// entries. `log` gives those from an index on, up to another: one at least, if it has that one.
pub fn last_commands(
    log: impl Fn(u64, u64) -> io::Result<Vec<Entry>>,
    mark: &AppliedState,
) -> io::Result<Vec<runtime::Entry>> {
    let last = mark.applied_index();
    // Entry 0 is the first membership.
    let mut next = (last + 1).saturating_sub(limits::REPLAYED_ENTRIES).max(1);
    let (mut commands, mut bytes) = (Vec::new(), 0);
    while next <= last {
        let portion = log(next, last)?;
        if portion.first().is_none_or(|first| first.log_id.index != next) {
            return Ok(Vec::new());
        }
        next += portion.len() as u64;
        for command in portion.iter().filter_map(command_of).filter(|command| !command.for_host) {
            // Portions are no criterion: members divide the log differently.
            if bytes >= limits::REPLAYED_BYTES {
                return Ok(commands);
            }
            bytes += command.request.len();
            let index = last + 1 + commands.len() as u64;
            let (time_ms, command) = (mark.time_ms, command.request.clone());
            commands.push(runtime::Entry { index, time_ms, command });
        }
    }
    Ok(commands)
}

/// What a machine makes of them, on a state that nobody keeps; none if there are none, or it takes longer than `patience`, which
/// each of the checks behind has as well.
///
/// # Errors
/// [`StepError::Unfit`] if members that run it would come to disagree.
pub fn replay(
    machine: &Machine,
    view: Arc<View>,
    commands: &[runtime::Entry],
    patience: Duration,
) -> Result<Option<pb::Rehearsal>, StepError> {
    let began = Instant::now();
    let mut revision = view.mark().revision;
    let mut overlay = over(machine, &view);
    let (mut entries, mut made, mut digests) = (0, Xxh3::new(), Vec::new());
    let mut is_whole = true;
    for command in commands {
        is_whole = began.elapsed() < patience;
        if !is_whole {
            break;
        }
        let applied = machine.apply_on_probation(overlay, revision, slice::from_ref(command), 0);
        let applied = applied.map_err(|error| error.failure)?;
        let Some(outcome) = applied.outcomes.first() else { return Ok(None) };
        entries += 1;
        made.update(&outcome.digest.to_le_bytes());
        revision = outcome.revision;
        overlay = applied.overlay;
        if outcome.fault.is_some() {
            break;
        }
        digests.push(outcome.digest);
        if overlay.rows_written() >= limits::REHEARSAL_ROWS {
            break;
        }
    }
    let took_us = began.elapsed().as_micros() as u64;
    check_memory(machine, &view, &commands[..digests.len()], &digests, patience)?;
    machine.rehearse_rebuild(&overlay, patience)?;
    Ok((is_whole && entries > 0).then(|| pb::Rehearsal {
        took_us,
        is_whole,
        index: view.mark().applied_index(),
        written: made.digest(),
        entries,
        ..pb::Rehearsal::default()
    }))
}

/// Whether a machine makes the same of commands where one instance is given all of them, as far as that comes in this time.
/// `alone` are the digests of what came of each in an instance of its own.
fn check_memory(
    machine: &Machine,
    view: &Arc<View>,
    commands: &[runtime::Entry],
    alone: &[u128],
    patience: Duration,
) -> Result<(), StepError> {
    let began = Instant::now();
    let go_on = move || began.elapsed() < patience;
    let applied = machine.apply_while(over(machine, view), view.mark().revision, commands, go_on);
    let together = applied.map_err(|error| error.failure)?.outcomes;
    match together.iter().zip(alone).all(|(outcome, digest)| outcome.digest == *digest) {
        true => Ok(()),
        false => Err(StepError::Unfit(
            "it remembers entries, and members would disagree: it makes something else of an entry that comes behind others"
                .to_owned(),
        )),
    }
}

/// A state that nobody keeps, with the tables that it lacks of a machine's.
fn over(machine: &Machine, view: &Arc<View>) -> Overlay {
    let mut overlay = Overlay::new(view.clone());
    overlay.declare(&machine.description().tables);
    overlay
}
