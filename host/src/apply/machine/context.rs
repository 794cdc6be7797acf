//! Read-only access to the state and the active machine, for executing entries.

use std::sync::Arc;

use instar_config::Environment;
use instar_storage::{Overlay, State, View};
use proto::instar::log::Slots;

use super::{environment, load};
use crate::apply::entries::commands_of;
use crate::apply::execution::Execution;
use crate::apply::failure::ApplyFailure;
use crate::metrics::metrics;
use crate::raft::types::Entry;
use crate::runtime::{self, Applied, ApplyError, ComponentRegistry, Machine};

/// The part of the `Applier` that executing an entry may read.
#[derive(Clone, Copy)]
pub struct MachineContext<'a> {
    pub state: &'a State,
    /// The active machine.
    pub machine: &'a Machine,
    pub slots: &'a Slots,
    pub registry: &'a Arc<ComponentRegistry>,
}

impl MachineContext<'_> {
    /// The state before the next entry.
    pub fn view(&self) -> Arc<View> {
        self.state.view()
    }

    /// The environment of the next entry.
    pub fn environment(&self) -> Environment {
        environment::of(self.slots)
    }

    /// Executes the entries with `machine`.
    pub fn run_with(
        &self,
        machine: &Machine,
        entries: &[Entry],
    ) -> Result<Execution, ApplyFailure> {
        self.run_by(entries, |overlay, revision, commands| {
            machine.apply(overlay, revision, commands)
        })
    }

    /// Executes the leading entries for which `apply` returns outcomes.
    pub fn run_by(
        &self,
        entries: &[Entry],
        apply: impl FnOnce(Overlay, u64, &[runtime::Entry]) -> Result<Applied, ApplyError>,
    ) -> Result<Execution, ApplyFailure> {
        let view = self.view();
        let (time_ms, revision) = (view.applied_state().time_ms, view.applied_state().revision);
        let mut commands = commands_of(entries, time_ms);
        let applied = apply(Overlay::new(view), revision, &commands)?;
        metrics().guest.fuel.inc_by(applied.cost.fuel);
        for (command, outcome) in commands.iter().zip(&applied.outcomes) {
            if let Some(fault) = &outcome.fault {
                tracing::error!(
                    index = command.index,
                    "the state machine faulted on an entry: {fault}"
                );
            }
        }
        let rest = commands.split_off(applied.outcomes.len());
        let entries = match rest.first() {
            Some(next) => entries.partition_point(|entry| entry.log_id.index < next.index),
            None => entries.len(),
        };
        Ok(Execution { entries, commands, applied, switch: None })
    }

    /// The machine that is active under `slots`. Before the first activation they name none, and
    /// the current one stays.
    pub fn successor(&self, slots: &Slots) -> Result<Machine, ApplyFailure> {
        environment::check(slots)?;
        match slots.active.is_empty() {
            true => Ok(load::configure(slots, self.machine)),
            false => self.obtain(&slots.active, slots),
        }
    }

    /// The rollback target of the machine on probation.
    pub fn previous(&self) -> Result<Machine, ApplyFailure> {
        self.obtain(&self.slots.previous, self.slots)
    }

    /// Loads a machine and configures it for `slots`.
    fn obtain(&self, digest: &[u8], slots: &Slots) -> Result<Machine, ApplyFailure> {
        let machine = load::obtain(&*self.view(), self.registry, digest)?;
        Ok(load::configure(slots, &machine))
    }
}
