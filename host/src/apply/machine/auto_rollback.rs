//! Automatic rollback. A new machine is on probation until it is finalised: if it faults where the
//! previous machine does not, the previous one becomes active again.
//!
//! - For an entry, every member decides this while applying it, by running both machines in fresh
//!   instances. The decision depends only on the log, the state and fuel, never on a clock or on
//!   batch boundaries. Each entry therefore gets its own instance, which costs about 20
//!   microseconds.
//! - For a query, the member that sees the fault responds with the previous machine and proposes a
//!   rollback.
//! - A machine on probation gets little fuel, so that an endless loop cannot block applying for
//!   long. It gets more only for entries that are expensive for the previous machine too.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use instar_env::RarePath;
use instar_storage::Overlay;
use instar_storage::host_table::digest_name;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::commands::rolled_back;
use super::context::MachineContext;
use crate::apply::entries::commands_of;
use crate::apply::execution::Execution;
use crate::apply::failure::ApplyFailure;
use crate::apply::handles::Handle;
use crate::apply::host_table::{self, MachineDigest};
use crate::metrics::metrics;
use crate::raft::types::Entry;
use crate::runtime::{
    self, Applied, ApplyError, ComponentRegistry, Fault, Machine, ReusableInstance,
};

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
    Ok(Execution { entries, commands, applied, switch, has_modules: false })
}

/// Like [`run_machine`], for commands on top of an overlay, with the instance that wrote to it
/// last.
pub fn run_commands(
    context: MachineContext<'_>,
    overlay: Overlay,
    instance: ReusableInstance,
    revision: u64,
    commands: &[runtime::Entry],
) -> Result<(Applied, Option<Switch>), ApplyFailure> {
    if context.slots.on_probation {
        return run_on_probation(context, overlay, revision, commands);
    }
    let applied = context.machine.apply_next(overlay, instance, revision, commands);
    let applied = reported(applied, commands)?;
    assert_eq!(applied.outcomes.len(), commands.len(), "only probation ends a batch early");
    Ok((applied, None))
}

/// Executes the commands before the first one that the new machine faults on, or that command
/// alone if it comes first.
fn run_on_probation(
    context: MachineContext<'_>,
    overlay: Overlay,
    revision: u64,
    commands: &[runtime::Entry],
) -> Result<(Applied, Option<Switch>), ApplyFailure> {
    let try_new = |overlay, commands, fuel| {
        reported(context.machine.apply_on_probation(overlay, revision, commands, fuel), commands)
    };
    let mut tried = try_new(overlay, commands, 0)?;
    let Some(fault) = fault_of(&tried).cloned() else { return Ok((tried, None)) };
    assert_eq!(tried.outcomes.len(), 1, "a fault on probation is decided for its command alone");
    // A command that faults leaves no writes, so the overlay is as it was.
    let before = tried.overlay.savepoint();
    let first = &commands[..1];
    let previous = context.previous()?;
    let try_previous = |overlay| reported(previous.apply(overlay, revision, first), first);
    let mut applied = try_previous(tried.overlay)?;
    if fault_of(&applied).is_some() {
        return Ok((Applied { overlay: applied.overlay, ..tried }, None));
    }
    if fault.is_out_of_fuel()
        && let Some(fuel) = context.machine.more_on_probation(applied.cost.fuel)
    {
        applied.overlay.roll_back(before);
        let again = try_new(applied.overlay, first, fuel)?;
        if fault_of(&again).is_none() {
            return Ok((again, None));
        }
        applied = try_previous(again.overlay)?;
    }
    RarePath::MachineRolledBackOnFault.reached();
    let slots = rolled_back(context.slots);
    host_table::write_slots(&mut applied.overlay, &slots)?;
    applied.overlay.finish_entry();
    tracing::error!(
        machine = digest_name(&context.machine.digest()),
        previous = digest_name(&previous.digest()),
        index = first[0].index,
        "rolled back: the new machine faulted on an entry that the previous one can apply: \
             {fault}"
    );
    Ok((applied, Some((previous, slots))))
}

fn fault_of(applied: &Applied) -> Option<&Fault> {
    applied.outcomes.iter().find_map(|outcome| outcome.fault.as_ref())
}

/// Counts the fuel of a run of the machine, and logs its faults.
fn reported(
    applied: Result<Applied, ApplyError>,
    commands: &[runtime::Entry],
) -> Result<Applied, ApplyFailure> {
    let applied = applied?;
    metrics().guest.fuel.inc_by(applied.cost.fuel);
    for (command, outcome) in commands.iter().zip(&applied.outcomes) {
        if let Some(fault) = &outcome.fault {
            tracing::error!(
                index = command.index,
                "the state machine faulted on an entry: {fault}"
            );
        }
    }
    Ok(applied)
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
            let rollback = Kind::Rollback(pb::Rollback { expected_active });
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
