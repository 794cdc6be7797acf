//! Loads the state machine and the modules that the state names as active.
//!
//! Startup, snapshot installs and recovery from a stall all use this code. The result depends only
//! on the state, not on what ran on this member before.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use instar_runtime::{ComponentRegistry, Machine, StepError};
use instar_storage::{AppliedState, State, Views};
use proto::instar::log::Slots;

use super::failure::ApplyFailure;
use super::host_table::{self, MachineDigest};
use super::machine::{auto_rollback, environment, load};
use super::module::active::ActiveModules;
use super::stall::Stall;

/// The compiled components that apply entries.
pub struct ActiveComponents {
    pub machine: Machine,
    /// The state's record of the active and the previous machine.
    pub slots: Slots,
    pub modules: ActiveModules,
}

impl ActiveComponents {
    /// Loads the components that `state` names, and declares the machine's tables in it.
    ///
    /// # Errors
    /// [`ApplyFailure::CannotRun`] if a component is missing or does not compile.
    pub fn of(state: &mut State, machines: &Arc<ComponentRegistry>) -> Result<Self, ApplyFailure> {
        let view = state.view();
        let slots = host_table::slots(&*view)?;
        environment::check(&slots)?;
        let machine = match active(&slots, view.applied_state()) {
            Some(digest) => load::obtain(&*view, machines, &digest)?,
            None => load::first(machines)?,
        };
        state.declare(&machine.description().tables)?;
        let modules = ActiveModules::load(&*state.view(), machines)?;
        Ok(Self { machine: load::runnable(&slots, &machine)?, slots, modules })
    }
}

/// The digest of the state's machine, or `None` for a new state.
fn active(slots: &Slots, applied_state: &AppliedState) -> Option<Vec<u8>> {
    if !slots.active.is_empty() {
        return Some(slots.active.to_vec());
    }
    (applied_state.machine != MachineDigest::default()).then(|| applied_state.machine.to_vec())
}

/// The state that a member starts with, and the components that apply entries to it.
pub struct RecoveredState {
    pub state: State,
    pub machines: Arc<ComponentRegistry>,
    pub running: ActiveComponents,
    /// Set, with the reason, if the member starts stalled.
    pub stall: Option<(Stall, Arc<str>)>,
}

impl RecoveredState {
    /// Loads the active components of a state that was just opened, and its derived
    /// tables. If the components cannot run, the member starts stalled, and the registry's active
    /// machine is a placeholder that applies nothing.
    ///
    /// # Errors
    /// The state cannot be read or written.
    pub fn new(mut state: State, machines: Arc<ComponentRegistry>) -> io::Result<Self> {
        let ready = ActiveComponents::of(&mut state, &machines).and_then(|running| {
            load_derived(&running.machine, &mut state)?;
            Ok(running)
        });
        let (running, stall) = match ready {
            Ok(running) => (running, None),
            Err(ApplyFailure::Fatal(error)) => return Err(error),
            Err(ApplyFailure::CannotRun(reason)) => {
                tracing::error!("member starts stalled and serves no requests: {reason}");
                let slots = host_table::slots(&*state.view()).map_err(io::Error::other)?;
                let modules = ActiveModules::default();
                let running = ActiveComponents { machine: machines.active(), slots, modules };
                (running, Some((Stall::new(true, None), reason.into())))
            }
        };
        machines.set_active(running.machine.clone(), auto_rollback::previous_of(&running.slots));
        Ok(Self { state, machines, running, stall })
    }

    pub fn views(&self) -> Views {
        self.state.views()
    }
}

/// Loads the derived tables from the state file, or rebuilds them if it has none.
pub fn load_derived(machine: &Machine, state: &mut State) -> Result<(), StepError> {
    let started = Instant::now();
    if state.load_derived()? {
        tracing::info!(took = ?started.elapsed(), "loaded the saved key index");
        return Ok(());
    }
    state.rebuild(|tables| machine.rebuild(tables))?;
    tracing::info!(took = ?started.elapsed(), "built the key index from the rows");
    Ok(())
}
