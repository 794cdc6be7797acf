//! Runs entries, up to the next barrier: with the machine that is theirs, or, those of the host's own, without.
//!
//! A switch of machines is part of the entry that brings it: its effects, the slots and the mark's digest are one
//! transaction. Whether an entry brings one depends on the log alone, never on how it was divided into batches.

use std::slice;

use instar_config::Environment;
use instar_storage::Overlay;
use instar_storage::host_table::digest_name;
use proto::instar::log::Slots;
use proto::instar::log::host_command::Kind;

use super::active::{obtain, under};
use super::machine::commands::{self as machine_commands, CommandContext, kind_of};
use super::machine::{auto_rollback, environment, schema};
use super::module::hooks::ActiveModules;
use super::module::removal;
use super::stall::Hindrance;
use super::{Applier, command_of, commands_of};
use crate::metrics::metrics;
use crate::raft::types::{Command, Entry};
use crate::runtime::{self, Applied, ApplyError, Cost, Machine, Outcome, ReusableInstance};

/// What some entries did.
pub struct Execution {
    /// So many, from the first on.
    pub entries: usize,
    pub commands: Vec<runtime::Entry>,
    pub applied: Applied,
    /// The machine that runs from now on, and the slots that say so.
    pub switch: Option<(Machine, Slots)>,
    /// The modules that run from now on, where they are others.
    pub modules: Option<ActiveModules>,
}

impl Execution {
    /// Of an entry that the machine has no part in.
    pub fn of_host(entry: &Entry, overlay: Overlay, outcome: Outcome) -> Self {
        let commands = commands_of(slice::from_ref(entry), overlay.base().mark().time_ms);
        let (spent, cost) = (ReusableInstance::default(), Cost::default());
        let applied = Applied { overlay, outcomes: vec![outcome], spent, cost };
        Self { entries: 1, commands, applied, switch: None, modules: None }
    }
}

impl Applier {
    /// The environment in which the next entry is applied.
    pub(crate) fn environment(&self) -> Environment {
        environment::of(&self.slots)
    }

    /// Runs the first entries of these, one at least.
    pub(crate) fn execute(&self, entries: &[Entry]) -> Result<Execution, Hindrance> {
        if let Some(command) = entries.first().and_then(of_host) {
            let entry = &entries[0];
            return match kind_of(command) {
                Some(Kind::CallModule(call)) => self.execute_call(entry, &call),
                Some(Kind::MigrateStep(step)) => self.execute_migration(entry, &step),
                command => self.execute_for_host(entry, command),
            };
        }
        if entries.first().is_some_and(|entry| self.modules.concern(entry)) {
            return self.execute_with_modules(&entries[0]);
        }
        let is_barrier = |entry| of_host(entry).is_some() || self.modules.concern(entry);
        let barrier = entries.iter().position(is_barrier);
        self.run_machine(&entries[..barrier.unwrap_or(entries.len())])
    }

    /// Runs entries that are all the machine's alone: the first of them, at least.
    pub(crate) fn run_machine(&self, entries: &[Entry]) -> Result<Execution, Hindrance> {
        match self.slots.on_probation {
            true => self.run_on_probation(entries),
            false => self.run_with(&self.machine, entries),
        }
    }

    pub(crate) fn run_with(
        &self,
        machine: &Machine,
        entries: &[Entry],
    ) -> Result<Execution, Hindrance> {
        self.run_by(entries, |overlay, revision, commands| {
            machine.apply(overlay, revision, commands)
        })
    }

    /// Runs as many of the entries as `apply` has outcomes for, which are the first.
    pub(crate) fn run_by(
        &self,
        entries: &[Entry],
        apply: impl FnOnce(Overlay, u64, &[runtime::Entry]) -> Result<Applied, ApplyError>,
    ) -> Result<Execution, Hindrance> {
        let view = self.state.view();
        let (time_ms, revision) = (view.mark().time_ms, view.mark().revision);
        let mut commands = commands_of(entries, time_ms);
        let applied = apply(Overlay::new(view), revision, &commands)?;
        metrics().guest.fuel.inc_by(applied.cost.fuel);
        for (command, outcome) in commands.iter().zip(&applied.outcomes) {
            if let Some(fault) = &outcome.fault {
                tracing::error!(index = command.index, "the machine failed on an entry: {fault}");
            }
        }
        let behind = commands.split_off(applied.outcomes.len());
        let entries = match behind.first() {
            Some(next) => entries.partition_point(|entry| entry.log_id.index < next.index),
            None => entries.len(),
        };
        Ok(Execution { entries, commands, applied, switch: None, modules: None })
    }

    fn execute_for_host(
        &self,
        entry: &Entry,
        command: Option<Kind>,
    ) -> Result<Execution, Hindrance> {
        let view = self.state.view();
        let revision = view.mark().revision;
        let membership = self.progress.applied_membership();
        let circumstances = CommandContext {
            active: self.machine.digest(),
            description: self.machine.description(),
            voters: membership.stored.membership().voter_ids().collect(),
            environments: environment::common(&membership.stored),
        };
        let mut overlay = Overlay::new(view);
        let response = machine_commands::carry_out(command, &mut overlay, &circumstances)?;
        let mut outcome = Outcome::of_host(response, &mut overlay, revision, self.environment());
        let slots = machine_commands::slots(&overlay)?;
        outcome.task_pending =
            schema::next_step(&slots).is_some() || removal::next_step(&overlay)?.is_some();
        let switch = match slots != self.slots {
            true => Some((self.successor(&slots)?, slots)),
            false => None,
        };
        let modules = self.modules_after(&overlay)?;
        Ok(Execution { switch, modules, ..Execution::of_host(entry, overlay, outcome) })
    }

    /// The machine that runs under these slots; before the first activation they name none.
    fn successor(&self, slots: &Slots) -> Result<Machine, Hindrance> {
        environment::check(slots)?;
        match slots.active.is_empty() {
            true => Ok(under(slots, &self.machine)),
            false => self.obtain(&slots.active, slots),
        }
    }

    /// A machine of the state's, as it runs under these slots.
    fn obtain(&self, digest: &[u8], slots: &Slots) -> Result<Machine, Hindrance> {
        let machine = obtain(&*self.state.view(), &self.machines, digest)?;
        Ok(under(slots, &machine))
    }

    /// The machine that takes over where the active one fails, as long as that is on probation.
    pub(crate) fn previous(&self) -> Result<Machine, Hindrance> {
        self.obtain(&self.slots.previous, &self.slots)
    }

    pub(crate) fn switch_machine(&mut self, machine: Machine, slots: Slots) {
        if machine.digest() != self.machine.digest() {
            self.shadows.end("another machine became active: begin again");
            tracing::info!(
                machine = digest_name(&machine.digest()),
                version = machine.description().version,
                "another machine is active"
            );
        }
        if slots.environment != self.slots.environment {
            tracing::info!(
                environment = slots.environment,
                "the cluster's execution environment is set"
            );
        }
        self.machines.set_active(machine.clone(), auto_rollback::previous_of(&slots));
        self.machine = machine;
        self.slots = slots;
    }
}

pub(crate) fn of_host(entry: &Entry) -> Option<&Command> {
    command_of(entry).filter(|command| command.for_host)
}
