//! Read-only access to the state and the active machine, for executing entries.

use std::sync::Arc;

use instar_config::{Environment, ModuleRules};
use instar_runtime::{ComponentRegistry, Machine, Rejection};
use instar_storage::host_table::digest_name;
use instar_storage::{State, View};
use proto::instar::log::Slots;

use super::{environment, load};
use crate::command::{FAILED_PRECONDITION, reject};
use crate::failure::ApplyFailure;

/// The state that entries are executed on.
#[derive(Clone, Copy)]
pub enum Base<'a> {
    /// The result will be committed.
    Live(&'a State),
    /// The result will be discarded, so nothing is logged or counted.
    DryRun(&'a Arc<View>),
}

/// The part of the `Applier` that executing an entry may read.
#[derive(Clone, Copy)]
pub struct MachineContext<'a> {
    pub base: Base<'a>,
    /// The active machine.
    pub machine: &'a Machine,
    pub slots: &'a Slots,
    pub registry: &'a Arc<ComponentRegistry>,
}

impl MachineContext<'_> {
    /// The state before the next entry.
    pub fn view(&self) -> Arc<View> {
        match self.base {
            Base::Live(state) => state.view(),
            Base::DryRun(view) => view.clone(),
        }
    }

    pub fn is_dry_run(&self) -> bool {
        matches!(self.base, Base::DryRun(_))
    }

    /// The environment of the next entry.
    pub fn environment(&self) -> Environment {
        environment::of(self.slots)
    }

    pub fn module_rules(&self) -> &'static ModuleRules {
        &self.environment().rules().modules
    }

    /// The machine that is active under `slots`. Before the first activation they name none, and
    /// the current one stays.
    pub fn successor(&self, slots: &Slots) -> Result<Machine, ApplyFailure> {
        environment::check(slots)?;
        if slots.active.is_empty() {
            load::runnable(slots, self.machine)
        } else {
            self.obtain(&slots.active, slots)
        }
    }

    /// Rejects `slots` if their environment does not accept the code of a machine that they name.
    /// It may have been uploaded in an earlier one. All members find the same.
    pub fn check_machines(&self, slots: &Slots) -> Result<Result<(), Rejection>, ApplyFailure> {
        let own = self.machine.digest();
        let active = if slots.active.is_empty() { &own[..] } else { &slots.active };
        for digest in [active, &slots.previous].into_iter().filter(|it| !it.is_empty()) {
            let machine = if digest == own {
                self.machine.clone()
            } else {
                load::obtain(&*self.view(), self.registry, digest)?
            };
            match load::configure(slots, &machine).compile() {
                Ok(()) => {}
                Err(error) if error.is_local() => {
                    return Err(ApplyFailure::CannotRun(error.to_string()));
                }
                Err(error) => {
                    let (name, environment) = (digest_name(digest), &slots.environment);
                    let message =
                        format!("the machine {name} cannot run in {environment}: {error}");
                    return Ok(Err(reject(FAILED_PRECONDITION, message)));
                }
            }
        }
        Ok(Ok(()))
    }

    /// The rollback target of the machine on probation.
    pub fn previous(&self) -> Result<Machine, ApplyFailure> {
        self.obtain(&self.slots.previous, self.slots)
    }

    /// Loads a machine and configures it for `slots`.
    fn obtain(&self, digest: &[u8], slots: &Slots) -> Result<Machine, ApplyFailure> {
        let machine = load::obtain(&*self.view(), self.registry, digest)?;
        load::runnable(slots, &machine)
    }
}
