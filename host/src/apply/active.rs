//! What is to run, as a state says it: a machine and modules, compiled here.
//!
//! Used when a member starts, when it was sent a snapshot, and when it tries again after it could not: all three come to
//! the same, whatever has run here before.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use instar_storage::host_table::digest_name;
use instar_storage::{AppliedState, State, Tables, Views};
use proto::instar::log::Slots;

use super::machine::commands::{self as machine_commands, MachineDigest};
use super::machine::{auto_rollback, environment, schema};
use super::module::hooks::ActiveModules;
use super::rebuild;
use super::stall::{Hindrance, Stall};
use crate::panics;
use crate::runtime::{ComponentRegistry, Description, Machine};

/// What applies entries.
pub struct ActiveComponents {
    pub machine: Machine,
    /// Which machines run, as the state has it.
    pub slots: Slots,
    pub modules: ActiveModules,
}

impl ActiveComponents {
    /// What a state says, with the machine's tables in it.
    ///
    /// # Errors
    /// [`Hindrance::CannotRun`]: something of it is not there, or cannot be compiled.
    pub fn of(state: &mut State, machines: &Arc<ComponentRegistry>) -> Result<Self, Hindrance> {
        let view = state.view();
        let slots = machine_commands::slots(&*view)?;
        environment::check(&slots)?;
        let machine = match active(&slots, view.mark()) {
            Some(digest) => obtain(&*view, machines, &digest)?,
            None => first(machines)?,
        };
        state.declare(&machine.description().tables)?;
        let modules = ActiveModules::load(&*state.view(), machines)?;
        Ok(Self { machine: under(&slots, &machine), slots, modules })
    }
}

/// Which machine is to go on with a state; none if nothing says so, as in a new one.
fn active(slots: &Slots, mark: &AppliedState) -> Option<Vec<u8>> {
    if !slots.active.is_empty() {
        return Some(slots.active.to_vec());
    }
    (mark.machine != MachineDigest::default()).then(|| mark.machine.to_vec())
}

/// The machine that the log begins with.
fn first(machines: &Arc<ComponentRegistry>) -> Result<Machine, Hindrance> {
    let Some(component) = machines.first() else { return Ok(machines.active()) };
    let machines = machines.clone();
    compile("the first machine", move || machines.compile(&component))
}

/// A machine of the state's. As a rule it was compiled long before; a member that has just started, or come by a
/// snapshot, does it now, and applies nothing meanwhile.
pub fn obtain(
    tables: &impl Tables,
    machines: &Arc<ComponentRegistry>,
    digest: &[u8],
) -> Result<Machine, Hindrance> {
    let name = digest_name(digest);
    let lost = || {
        Hindrance::CannotRun(format!(
            "the state is of the machine {name}, which is neither in it nor part of this program: start the Instar that \
             made it, and bring its machine into the state with `instarctl machine put`"
        ))
    };
    let digest: MachineDigest = digest.try_into().map_err(|_| lost())?;
    if let Some(machine) = machines.compiled(&digest) {
        return Ok(machine);
    }
    let component = machine_commands::component(tables, &digest)?.map(Bytes::from);
    let component = component.or_else(|| machines.component(&digest)).ok_or_else(lost)?;
    let machines = machines.clone();
    compile(&format!("the machine {name}"), move || machines.compile(&component))
}

/// Compiles what the cluster runs, on a thread with a stack for it. Whatever fails is this member's: others have it
/// compiled, or it would not run.
pub fn compile<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    what: &str,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Hindrance> {
    let cannot = |reason: &dyn std::fmt::Display| {
        Hindrance::CannotRun(format!("{what} cannot be compiled by this member: {reason}"))
    };
    let work = || {
        panics::contain();
        work()
    };
    let thread = std::thread::Builder::new().name("compile".to_owned()).spawn(work);
    let compiled = thread.map_err(|error| cannot(&error))?.join();
    compiled.map_err(|_| cannot(&"the compiler gave up"))?.map_err(|error| cannot(&error))
}

/// A machine in a state's environment, with those of its tables locked that are.
pub fn under(slots: &Slots, machine: &Machine) -> Machine {
    machine
        .with_locked(schema::locked(slots, machine.description()))
        .in_environment(environment::of(slots))
}

/// A machine as it would run on this state if it were activated.
pub fn as_activated(slots: &Slots, active: &Description, machine: &Machine) -> Machine {
    let tables = schema::tables_of(machine.description());
    under(&schema::with_tables(slots, active, &tables), machine)
}

/// The state that a member starts with, and what goes on with it.
pub struct RecoveredState {
    pub state: State,
    pub machines: Arc<ComponentRegistry>,
    pub running: ActiveComponents,
    /// Out of service from the beginning, and why.
    pub stall: Option<(Stall, Arc<str>)>,
}

impl RecoveredState {
    /// Makes a state that was just opened ready to go on: the machine that it says is active runs, and its derived
    /// tables are filled. Where that is not possible now, the member starts all the same, and `machines`' active one
    /// stands in where only the types of things are asked for.
    ///
    /// # Errors
    /// The state cannot be read or written.
    pub fn new(mut state: State, machines: Arc<ComponentRegistry>) -> io::Result<Self> {
        let ready = ActiveComponents::of(&mut state, &machines).and_then(|running| {
            rebuild(&running.machine, &mut state)?;
            Ok(running)
        });
        let (running, stall) = match ready {
            Ok(running) => (running, None),
            Err(Hindrance::Fatal(error)) => return Err(error),
            Err(Hindrance::CannotRun(reason)) => {
                tracing::error!("this member starts without serving anything: {reason}");
                let slots = machine_commands::slots(&*state.view()).map_err(io::Error::other)?;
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
