//! Automatic rollback. A new machine is on probation until it is finalised: if it faults where the
//! previous machine does not, the previous one becomes active again.
//!
//! - For an entry, every member decides this while applying it (`probation`).
//! - For a query, the member that sees the fault responds with the previous machine and proposes a
//!   rollback.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use instar_env::RarePath;
use instar_metrics::metrics;
use instar_raft::types::Entry;
use instar_runtime::{Applied, ComponentRegistry, Machine, ReusableInstance};
use instar_storage::Overlay;
use instar_storage::host_table::digest_name;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::rolled_back::Cause;

use super::commands::rolled_back;
use super::context::MachineContext;
use super::probation::{Probation, Regression};
use super::readable;
use crate::entries::commands_of;
use crate::execution::Execution;
use crate::failure::ApplyFailure;
use crate::handles::Handle;
use crate::host_table::{self, MachineDigest};

/// The delay before a failed rollback proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The rollback target while the active machine is on probation.
pub fn previous_of(slots: &pb::Slots) -> Option<MachineDigest> {
    if slots.on_probation { slots.previous.as_ref().try_into().ok() } else { None }
}

/// The machine that is active after a rollback, with the new slots.
pub type Switch = (Machine, pb::Slots);

/// Executes entries that involve only the machine: at least the first one, and all of them unless
/// the machine is on probation.
pub fn run_machine(
    context: MachineContext<'_>,
    entries: &[Entry],
) -> Result<Execution, ApplyFailure> {
    let view = context.view();
    let (time_ms, revision) = (view.applied_state().time_ms, view.applied_state().revision);
    let mut commands = commands_of(entries, time_ms);
    let (applied, switch) = run_commands(
        context,
        Overlay::new(view),
        ReusableInstance::default(),
        revision,
        &commands,
    )?;
    let rest = commands.split_off(applied.outcomes.len());
    let entries = match rest.first() {
        Some(next) => entries.partition_point(|entry| entry.log_id.index < next.index),
        None => entries.len(),
    };
    Ok(Execution { entries, commands, applied, switch, derived: None, has_modules: false })
}

/// Like [`run_machine`], for commands on top of an overlay, with the instance that wrote to it
/// last.
pub fn run_commands(
    context: MachineContext<'_>,
    overlay: Overlay,
    instance: ReusableInstance,
    revision: u64,
    commands: &[instar_runtime::Entry],
) -> Result<(Applied, Option<Switch>), ApplyFailure> {
    if context.is_dry_run() {
        return Ok((context.machine.apply_next(overlay, instance, revision, commands)?, None));
    }
    if context.slots.on_probation {
        return run_on_probation(context, overlay, revision, commands);
    }
    let applied = context.machine.apply_next(overlay, instance, revision, commands);
    let applied = applied?;
    report(&applied, commands);
    note_faults(context.machine, &applied, commands);
    assert_eq!(applied.outcomes.len(), commands.len(), "only probation ends a batch early");
    Ok((applied, None))
}

/// Executes the commands before the first one that the new machine faults on, or that command
/// alone if it comes first.
fn run_on_probation(
    context: MachineContext<'_>,
    overlay: Overlay,
    revision: u64,
    commands: &[instar_runtime::Entry],
) -> Result<(Applied, Option<Switch>), ApplyFailure> {
    let probation = Probation {
        machine: context.machine,
        previous: &|| context.previous(),
        checks_rows: context.environment().rules().guards_probation,
        observe: |applied, command| report(applied, slice::from_ref(command)),
    };
    let (mut applied, regression) = probation.apply(overlay, revision, commands)?;
    note_faults(context.machine, &applied, commands);
    let Some(Regression { fault, previous }) = regression else { return Ok((applied, None)) };
    RarePath::MachineRolledBackOnFault.reached();
    let index = commands[0].index;
    let stored = fault.stored(context.environment());
    let slots = rolled_back(context.slots, index, Cause::Entry, stored);
    host_table::write_slots(&mut applied.overlay, &slots)?;
    applied.overlay.finish_entry();
    tracing::error!(
        machine = digest_name(&context.machine.digest()),
        previous = digest_name(&previous.digest()),
        index,
        "rolled back: the new machine faulted on an entry that the previous one can apply: \
             {fault}"
    );
    Ok((applied, Some((previous, slots))))
}

/// Records the faults in the final result, which clients see.
fn note_faults(machine: &Machine, applied: &Applied, commands: &[instar_runtime::Entry]) {
    for (entry, outcome) in commands.iter().zip(&applied.outcomes) {
        if let Some(fault) = &outcome.fault {
            let request = readable::request(&entry.command);
            machine.note_fault(
                fault,
                format!("entry {}: {fault}; the request: {request}", entry.index),
            );
        }
    }
}

/// Counts the fuel of a run of the machine, and logs its faults.
fn report(applied: &Applied, commands: &[instar_runtime::Entry]) {
    metrics().guest.fuel.inc_by(applied.cost.fuel);
    for (command, outcome) in commands.iter().zip(&applied.outcomes) {
        if let Some(fault) = &outcome.fault {
            tracing::error!(
                index = command.index,
                "the state machine faulted on an entry: {fault}"
            );
        }
    }
}

/// Proposes a rollback when the machine on probation faults on a query. Runs on the Raft runtime
/// until the member stops.
pub async fn roll_back_on_query_fault(registry: Arc<ComponentRegistry>, handle: Arc<Handle>) {
    let mut failing = registry.failing();
    while failing.changed().await.is_ok() {
        let Some(digest) = *failing.borrow_and_update() else { continue };
        let machine = digest_name(&digest);
        while registry.active().digest() == digest {
            let expected_active = Bytes::copy_from_slice(&digest);
            let rollback = Kind::Rollback(pb::Rollback { expected_active, for_query: true });
            match handle.propose_for_host(rollback).await {
                Ok(outcome) => {
                    if outcome.response.is_ok() {
                        tracing::error!(
                            machine,
                            "rolled back: the new machine faulted on a query that the previous \
                             one can answer"
                        );
                    }
                    // A rejection means that the machine was finalised or rolled back meanwhile.
                    break;
                }
                Err(error) => {
                    logging::debug!(%error, machine, "rollback proposal failed; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}
