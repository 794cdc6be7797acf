//! Loads a state machine that the state names, and configures it for that state.

use std::sync::Arc;

use bytes::Bytes;
use instar_env::RarePath;
use instar_runtime::{ComponentRegistry, Description, Machine};
use instar_storage::Tables;
use instar_storage::host_table::digest_name;
use proto::instar::log::Slots;

use super::{environment, schema};
use crate::compile::compile;
use crate::failure::ApplyFailure;
use crate::host_table::{self, MachineDigest};

/// The machine that the log starts with.
pub fn first(registry: &Arc<ComponentRegistry>) -> Result<Machine, ApplyFailure> {
    let Some(component) = registry.first() else { return Ok(registry.active()) };
    if let Some(machine) = registry.compiled_first() {
        return Ok(machine);
    }
    let registry = registry.clone();
    compile("the first machine", move || registry.compile(&component))
}

/// Returns the machine with this digest. It is normally compiled already. After a restart or a
/// snapshot install it is compiled here, which blocks applying.
pub fn obtain(
    tables: &impl Tables,
    registry: &Arc<ComponentRegistry>,
    digest: &[u8],
) -> Result<Machine, ApplyFailure> {
    let name = digest_name(digest);
    let lost = || {
        ApplyFailure::CannotRun(format!(
            "the state needs the machine {name}, which is neither in the state nor built into \
             this binary: start the Instar version that wrote the state, and upload its machine \
             with `instarctl machine put`"
        ))
    };
    let digest: MachineDigest = digest.try_into().map_err(|_| lost())?;
    if let Some(machine) = registry.compiled(&digest) {
        return Ok(machine);
    }
    RarePath::MachineCompiledOnDemand.reached();
    let component = host_table::component(tables, &digest)?.map(Bytes::from);
    let component = component.or_else(|| registry.component(&digest)).ok_or_else(lost)?;
    let registry = registry.clone();
    compile(&format!("the machine {name}"), move || registry.compile(&component))
}

/// Configures a machine with the state's environment and locked tables.
pub(super) fn configure(slots: &Slots, machine: &Machine) -> Machine {
    machine
        .with_locked(schema::locked(slots, machine.description()))
        .in_environment(environment::of(slots))
}

/// Like [`configure`], for a machine that must be able to apply entries.
pub fn runnable(slots: &Slots, machine: &Machine) -> Result<Machine, ApplyFailure> {
    let machine = configure(slots, machine);
    machine.compile().map_err(|error| {
        let name = digest_name(&machine.digest());
        ApplyFailure::CannotRun(format!(
            "the machine {name} cannot be compiled by this member: {error}"
        ))
    })?;
    Ok(machine)
}

/// Configures a machine as it would run if it were activated on this state.
pub fn as_activated(slots: &Slots, active: &Description, machine: &Machine) -> Machine {
    let tables = schema::tables_of(machine.description());
    configure(&schema::with_tables(slots, active, &tables), machine)
}
