//! Replays the last log entries with a machine that is being prepared, and discards its writes.
//!
//! Every member does this in parallel with the apply thread, on the view at which the upload
//! completed, and reports a digest of the results through the log. If two digests differ, the
//! machine behaves differently across members, for example because one miscompiled it, and it
//! cannot be activated (`schema::compare_dry_runs`).
//!
//! - A member reports a digest only for the same entries on the same state. It has none if it has
//!   restarted, installed a snapshot or purged those entries. An activation neither waits for such a
//!   member's digest nor compares it.
//! - Each entry runs as on probation. The machine fails if it would be rolled back.
//! - The state already includes those entries, so most of their comparisons fail, and their puts create no key. To
//!   exercise that code too, each transaction runs once more without its comparisons, and some puts run again after
//!   a delete. These extra runs are left out of the digest, which must match that of the previous release.
//! - Then one instance runs all the entries, as it would after `finalise`, when batch sizes differ
//!   between members. A different result means that the machine wrongly keeps state in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use instar_apply::entries::command_of;
use instar_apply::machine::probation::Regression;
use instar_apply::machine::readable;
use instar_apply::machine::trial::Trial;
use instar_apply::machine::trial::load::SAMPLES;
use instar_apply::machine::trial::recent::reauthenticated;
use instar_apply::machine::trial::requests::{etcd_request, recreating, without_comparisons};
use instar_apply::machine::whole_state::{Progress, Unproven};
use instar_env::thread::spawn_blocking;
use instar_raft::log::store::LogStore;
use instar_raft::types::Entry;
use instar_runtime::{Fault, LocalFailure, Machine, Outcome};
use instar_storage::{AppliedState, View};
use proto::etcdserverpb::InternalRaftRequest;
use proto::instar::log as pb;
use xxhash_rust::xxh3::Xxh3;

use crate::limits;

/// The commands to replay.
#[derive(Default)]
pub struct Recent {
    pub commands: Vec<instar_runtime::Entry>,
    /// Whether the log still has all entries that should be replayed. If so, every member has the same
    /// commands.
    pub is_whole: bool,
}

/// The commands for an upload view, from a log that begins at `first`. Empty if it cannot be read.
pub(crate) async fn read_commands(log: &LogStore, first: u64, upload_view: Arc<View>) -> Recent {
    let log = log.clone();
    let is_whole = first <= first_replayed(upload_view.applied_state());
    let read = move || last_commands(|at| Ok(log.read_chunk(at, at)?.pop()), first, &upload_view);
    match spawn_blocking(read).await {
        Ok(Ok(commands)) => Recent { commands, is_whole },
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot read the last entries for a dry run");
            Recent::default()
        }
        Err(_) => Recent::default(),
    }
}

fn first_replayed(applied_state: &AppliedState) -> u64 {
    // Entry 0 is the first membership.
    (applied_state.applied_index() + 1).saturating_sub(limits::REPLAYED_ENTRIES).max(1)
}

/// The commands of the last entries up to a view, renumbered to follow it. Entries before
/// `first` are left out. Empty if the log lacks an entry that would be replayed. `log` reads the
/// entry with an index.
pub fn last_commands(
    log: impl Fn(u64) -> io::Result<Option<Entry>>,
    first: u64,
    view: &View,
) -> io::Result<Vec<instar_runtime::Entry>> {
    let applied_state = view.applied_state();
    let last = applied_state.applied_index();
    let (mut commands, mut bytes) = (Vec::new(), 0);
    for index in (first_replayed(applied_state).max(first)..=last).rev() {
        let Some(entry) = log(index)? else { return Ok(Vec::new()) };
        if let Some(command) = command_of(&entry).filter(|command| !command.for_host) {
            bytes += command.request.len();
            commands.push(command.request.clone());
        }
        if bytes >= limits::REPLAYED_BYTES {
            break;
        }
    }
    let commands = commands.iter().rev().map(reauthenticated);
    let time_ms = applied_state.time_ms;
    let renumbered = |(index, command)| instar_runtime::Entry { index, time_ms, command };
    Ok((last + 1..).zip(commands).map(renumbered).collect())
}

/// The result of a replay.
pub struct Replayed {
    /// The state after the replay.
    pub view: Arc<View>,
    /// The digest of the replay's results, which members compare. `None` if there were no commands, or if a
    /// command faulted or used more fuel than probation allows.
    pub rehearsal: Option<pb::Rehearsal>,
    /// The numbers of puts, transactions and deletes, in that order, that the state machine carried out.
    pub reached: [u64; 3],
    /// The commands that have run without a fault.
    pub without_fault: Vec<Bytes>,
    /// The first fault that cannot be due to a limit. The finalised state machine fails on that command too.
    pub shared_fault: Option<Fault>,
}

/// Replays `commands` on a view. `trusted` is the machine that a rollback would return to.
pub fn replay(
    machine: &Machine,
    trusted: &Machine,
    view: &Arc<View>,
    commands: &[instar_runtime::Entry],
    progress: Progress<'_>,
) -> Result<Replayed, Unproven> {
    let started = Instant::now();
    let mut trial = Trial::new(view, machine);
    let (all, counted) = with_variants(commands);
    let (mut alone, mut is_reached) = (Vec::new(), vec![false; commands.len()]);
    let (mut is_comparable, mut rows_written) = (true, 0);
    for (at, command) in &all {
        let (applied, regression) = trial.run_on_probation((machine, trusted), true, command)?;
        if let Some(Regression { fault, .. }) = regression {
            let request = readable::request(&command.command);
            return Err(Unproven::Failed(format!(
                "it fails on a recent request that the finalised state machine can apply: {fault}; \
                 the request: {request}"
            )));
        }
        rows_written += applied.overlay.rows_written();
        let (revision, fuel) = (trial.revision(), applied.cost.fuel);
        let outcome = trial.commit(applied)?.pop().ok_or(LocalFailure::Broken)?;
        is_reached[*at] |=
            alone.len() < counted && is_carried_out(&command.command, &outcome, revision);
        is_comparable &= outcome.fault.is_none() && fuel <= machine.probation_fuel();
        alone.push(outcome);
        if progress(alone.len() as u64, all.len() as u64).is_break() {
            return Err(Unproven::Cancelled);
        }
        if rows_written >= limits::REPLAYED_ROWS {
            is_comparable &= alone.len() >= commands.len();
            break;
        }
    }
    let hashed = &alone[..alone.len().min(commands.len())];
    let mut hasher = Xxh3::new();
    hashed.iter().for_each(|outcome| hasher.update(&outcome.digest.to_le_bytes()));
    let rehearsal = pb::Rehearsal {
        took_us: started.elapsed().as_micros() as u64,
        is_whole: true,
        index: view.applied_state().applied_index(),
        written: hasher.digest(),
        entries: hashed.len() as u64,
        ..pb::Rehearsal::default()
    };
    let faults =
        all.iter().zip(&alone).filter_map(|((at, _), outcome)| Some((*at, outcome.fault.clone()?)));
    let faults = BTreeMap::from_iter(faults);
    let served = (0..hashed.len()).filter(|at| !faults.contains_key(at));
    let without_fault = alone.iter().take_while(|outcome| outcome.fault.is_none());
    let (entries, digests): (Vec<_>, Vec<_>) =
        all.into_iter().zip(without_fault).map(|((_, entry), it)| (entry, it.digest)).unzip();
    Trial::new(view, machine).check_stateless(machine, (&entries, &digests), progress)?;
    let reached = commands.iter().zip(is_reached).filter(|(_, is_reached)| *is_reached);
    Ok(Replayed {
        view: trial.view().clone(),
        without_fault: served.map(|at| commands[at].command.clone()).collect(),
        shared_fault: faults.into_values().find(|fault| !fault.may_be_a_limit()),
        rehearsal: (is_comparable && !commands.is_empty()).then_some(rehearsal),
        reached: count_kinds(reached.map(|(entry, _)| &entry.command[..])),
    })
}

/// The commands and then their variants, each with the position of its original. Also returns how many
/// come before the first delete that no client has sent.
fn with_variants(
    commands: &[instar_runtime::Entry],
) -> (Vec<(usize, instar_runtime::Entry)>, usize) {
    let originals = || commands.iter().map(|entry| &entry.command).enumerate();
    let mut all = Vec::from_iter(originals().map(|(at, it)| (at, it.clone())));
    all.extend(originals().filter_map(|(at, it)| Some((at, without_comparisons(it)?))));
    let counted = all.len();
    for (at, command) in originals().rev().step_by(commands.len() / SAMPLES as usize + 1) {
        all.extend(recreating(command).into_iter().map(|it| (at, it)));
    }
    let entry = |(number, (at, command))| {
        (at, instar_runtime::Entry { index: commands[0].index + number, command, ..commands[0] })
    };
    ((0..).zip(all).map(entry).collect(), counted)
}

/// Whether a request has changed a key. A delete need only succeed: its keys are mostly gone.
fn is_carried_out(command: &[u8], outcome: &Outcome, revision_before: u64) -> bool {
    let is_delete = || etcd_request(command).is_some_and(|it| it.delete_range.is_some());
    outcome.response.is_ok() && (outcome.revision > revision_before || is_delete())
}

fn count_kinds<'a>(commands: impl Iterator<Item = &'a [u8]>) -> [u64; 3] {
    let mut counts = [0; 3];
    for InternalRaftRequest { put, txn, delete_range, .. } in commands.filter_map(etcd_request) {
        let kinds = [put.is_some(), txn.is_some(), delete_range.is_some()];
        counts.iter_mut().zip(kinds).for_each(|(count, is_kind)| *count += u64::from(is_kind));
    }
    counts
}
