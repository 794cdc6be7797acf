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
use instar_storage::host_table::digest_name;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::commands::rolled_back;
use super::context::MachineContext;
use crate::apply::execution::Execution;
use crate::apply::failure::ApplyFailure;
use crate::apply::handles::Handle;
use crate::apply::host_table::{self, MachineDigest};
use crate::raft::types::Entry;
use crate::runtime::{ComponentRegistry, Fault, Machine};

/// The delay before a failed rollback proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The rollback target while the active machine is on probation.
pub fn previous_of(slots: &pb::Slots) -> Option<MachineDigest> {
    slots.previous.as_ref().try_into().ok().filter(|_| slots.on_probation)
}

/// Executes entries that involve only the machine: at least the first one, and all of them unless
/// the machine is on probation.
pub fn run_machine(
    context: MachineContext<'_>,
    entries: &[Entry],
) -> Result<Execution, ApplyFailure> {
    match context.slots.on_probation {
        true => run_on_probation(context, entries),
        false => context.run_with(context.machine, entries),
    }
}

/// Executes the entries before the first one that the new machine faults on, or that entry
/// alone if it comes first.
fn run_on_probation(
    context: MachineContext<'_>,
    entries: &[Entry],
) -> Result<Execution, ApplyFailure> {
    let tried = try_with(context, entries, 0)?;
    let Some(fault) = tried.fault() else { return Ok(tried) };
    let entry = &entries[..tried.entries];
    let previous = context.previous()?;
    let execution = context.run_with(&previous, entry)?;
    if execution.fault().is_some() {
        return Ok(tried);
    }
    let more = context.machine.more_on_probation(execution.applied.cost.fuel);
    if let Some(fuel) = more.filter(|_| fault.is_out_of_fuel()) {
        let again = try_with(context, entry, fuel)?;
        if again.fault().is_none() {
            return Ok(again);
        }
    }
    roll_back(context, previous, execution, fault)
}

fn try_with(
    context: MachineContext<'_>,
    entries: &[Entry],
    fuel: u64,
) -> Result<Execution, ApplyFailure> {
    context.run_by(entries, |overlay, revision, commands| {
        context.machine.apply_on_probation(overlay, revision, commands, fuel)
    })
}

/// Rolls back to `previous`, whose execution of the entry is kept.
fn roll_back(
    context: MachineContext<'_>,
    previous: Machine,
    mut execution: Execution,
    fault: &Fault,
) -> Result<Execution, ApplyFailure> {
    let slots = rolled_back(context.slots);
    let overlay = &mut execution.applied.overlay;
    host_table::write_slots(overlay, &slots)?;
    overlay.finish_entry();
    tracing::error!(
        machine = digest_name(&context.machine.digest()),
        previous = digest_name(&previous.digest()),
        index = execution.commands.first().map(|command| command.index),
        "rolled back: the new machine faulted on an entry that the previous one can apply: \
             {fault}"
    );
    execution.switch = Some((previous, slots));
    Ok(execution)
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
