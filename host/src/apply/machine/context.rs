//! Read-only access to the state and the active machine, for executing entries.

use std::sync::Arc;

use instar_config::Environment;
use instar_storage::{State, View};
use proto::instar::log::Slots;

use super::{environment, load};
use crate::apply::failure::ApplyFailure;
use crate::runtime::{ComponentRegistry, Machine};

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
