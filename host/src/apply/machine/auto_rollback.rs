//! A new machine is on probation until it is finalised: where it fails, and the one before it does not, that one is back.
//!
//! - Of an entry this is decided as it is applied, by what both machines make of it in fresh instances. The log and the
//!   state decide, and fuel, which is the same everywhere: never a clock, and never how entries are divided into batches.
//!   So each entry has an instance of its own, which costs some twenty microseconds.
//! - Of a query it is found out by one member, which answers with the machine before, and proposes to go back.
//! - A machine that never ends is to hold up nobody for long, so it gets little fuel; more only where the one before
//!   needs much as well.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use instar_storage::host_table::digest_name;
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;

use super::commands::{self as machine_commands, MachineDigest};
use crate::apply::Applier;
use crate::apply::dispatch::Execution;
use crate::apply::handles::Handle;
use crate::apply::stall::Hindrance;
use crate::raft::types::Entry;
use crate::runtime::{ComponentRegistry, Fault, Machine};

/// How long a member waits before it proposes again what did not come through.
const RETRY: Duration = Duration::from_millis(100);

/// The machine to go back to, while there is one.
pub fn previous_of(slots: &pb::Slots) -> Option<MachineDigest> {
    slots.previous.as_ref().try_into().ok().filter(|_| slots.on_probation)
}

impl Execution {
    fn fault(&self) -> Option<&Fault> {
        self.applied.outcomes.iter().find_map(|outcome| outcome.fault.as_ref())
    }
}

impl Applier {
    /// Runs the first of the entries: up to the one that the new machine fails on, or that one alone.
    pub(crate) fn run_on_probation(&self, entries: &[Entry]) -> Result<Execution, Hindrance> {
        let tried = self.try_with(entries, 0)?;
        let Some(fault) = tried.fault() else { return Ok(tried) };
        let entry = &entries[..tried.entries];
        let previous = self.previous()?;
        let execution = self.run_with(&previous, entry)?;
        if execution.fault().is_some() {
            return Ok(tried);
        }
        let more = self.machine.more_on_probation(execution.applied.cost.fuel);
        if let Some(fuel) = more.filter(|_| fault.is_out_of_fuel()) {
            let again = self.try_with(entry, fuel)?;
            if again.fault().is_none() {
                return Ok(again);
            }
        }
        self.roll_back(previous, execution, fault)
    }

    fn try_with(&self, entries: &[Entry], fuel: u64) -> Result<Execution, Hindrance> {
        self.run_by(entries, |overlay, revision, commands| {
            self.machine.apply_on_probation(overlay, revision, commands, fuel)
        })
    }

    /// Makes the previous machine, which has run an entry, the one that runs from there on.
    fn roll_back(
        &self,
        previous: Machine,
        mut execution: Execution,
        fault: &Fault,
    ) -> Result<Execution, Hindrance> {
        let slots = machine_commands::rolled_back(&self.slots);
        let overlay = &mut execution.applied.overlay;
        machine_commands::write_slots(overlay, &slots)?;
        overlay.finish_entry();
        tracing::error!(
            machine = digest_name(&self.machine.digest()),
            previous = digest_name(&previous.digest()),
            index = execution.commands.first().map(|command| command.index),
            "the new machine failed on an entry that the previous one can apply, which is back: {fault}"
        );
        execution.switch = Some((previous, slots));
        Ok(execution)
    }
}

/// Proposes to go back from machines that fail on queries. It runs on the raft runtime, as long as the member does.
pub async fn mind_queries(machines: Arc<ComponentRegistry>, shard: Arc<Handle>) {
    let mut failing = machines.failing();
    while failing.changed().await.is_ok() {
        let Some(digest) = *failing.borrow_and_update() else { continue };
        let machine = digest_name(&digest);
        while machines.active().digest() == digest {
            let expected_active = Bytes::copy_from_slice(&digest);
            let rollback = Kind::Rollback(pb::Rollback { expected_active });
            match shard.propose_for_host(rollback).await {
                Ok(outcome) => {
                    if outcome.response.is_ok() {
                        tracing::error!(
                            machine,
                            "the new machine failed on a query that the previous one can answer, which is back"
                        );
                    }
                    // Refused, it was finalised meanwhile, or somebody else was faster.
                    break;
                }
                Err(error) => {
                    logging::debug!(%error, machine, "the way back from a machine has to wait");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}
