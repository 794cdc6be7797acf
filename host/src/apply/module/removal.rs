//! Takes modules out of the state: their components, their own rows, and at last their names.
//!
//! A module may have left any number of rows, so it goes in bounded steps, an entry each, with everybody's requests in
//! between. That it is going stands in its slot: restarts, other leaders and newcomers go on from there. The leader
//! proposes the steps (`upkeep`); one that is proposed twice, or comes late, does no harm.
//!
//! Nothing is activated under the name until it is free, and whoever puts a component of that name waits for it
//! (`server/module_service`): it would go with the others.

use std::ops::ControlFlow;

use instar_config::limits;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;

use super::commands::{module_slots, remove_slot, row_prefix, unknown, write_slot};
use crate::apply::machine::commands::{
    self as machine_commands, FAILED_PRECONDITION, Failed, MachineDigest, after_prefix, refuse,
};

/// The step that is due, if a module is going.
pub fn next_step(tables: &impl Tables) -> Result<Option<pb::RemoveModuleStep>, StorageError> {
    let going = module_slots(tables)?.into_iter().find(|slot| slot.removing);
    Ok(going.map(|slot| pb::RemoveModuleStep { name: slot.name }))
}

/// Takes the first step. Asked again, it takes another one.
pub(crate) fn begin(remove: &pb::RemoveModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let name = &remove.name;
    let slot = match module_slots(overlay)?.into_iter().find(|slot| slot.name == *name) {
        Some(slot) if slot.enabled => {
            let message = format!(
                "the module {name:?} is active; disable it first: `instarctl module disable {name}`"
            );
            return Err(refuse(FAILED_PRECONDITION, message).into());
        }
        Some(slot) => slot,
        // It was put, and never activated.
        None if component_of(name, overlay)?.is_some() => {
            pb::ModuleSlot { name: name.clone(), ..pb::ModuleSlot::default() }
        }
        None => return Err(unknown(name).into()),
    };
    write_slot(overlay, &pb::ModuleSlot { removing: true, ..slot })?;
    Ok(take_away(name, overlay)?)
}

pub(crate) fn go_on(step: &pb::RemoveModuleStep, overlay: &mut Overlay) -> Result<(), Failed> {
    let name = &step.name;
    if module_slots(overlay)?.iter().any(|slot| slot.removing && slot.name == *name) {
        return Ok(take_away(name, overlay)?);
    }
    Err(refuse(FAILED_PRECONDITION, format!("the module {name:?} is not being removed")).into())
}

/// As much as one entry may take away: of a component, or of the rows. With the last of these goes the name.
fn take_away(name: &str, overlay: &mut Overlay) -> Result<(), StorageError> {
    if let Some(digest) = component_of(name, overlay)? {
        return machine_commands::shorten_component(overlay, &digest);
    }
    let (keys, are_all) = first_rows(name, overlay)?;
    for key in keys {
        overlay.delete(HOST_TABLE, &key)?;
    }
    if are_all { remove_slot(overlay, name) } else { Ok(()) }
}

/// A component that calls itself so, if there is one left. One that another module runs is none.
fn component_of(name: &str, tables: &impl Tables) -> Result<Option<MachineDigest>, StorageError> {
    let slots = module_slots(tables)?;
    for (digest, blob) in machine_commands::blobs(tables)? {
        let is_others = slots.iter().any(|it| it.name != name && it.digest == digest.as_slice());
        if !blob.for_module || is_others {
            continue;
        }
        let readiness = machine_commands::readiness(tables, &digest)?;
        if readiness.values().any(|ready| ready.refusal.is_empty() && ready.name == name) {
            return Ok(Some(digest));
        }
    }
    Ok(None)
}

/// The keys of the first rows of a module's own, and whether there are no others.
fn first_rows(name: &str, tables: &impl Tables) -> Result<(Vec<Vec<u8>>, bool), StorageError> {
    let prefix = row_prefix(name);
    let (mut keys, mut bytes, mut are_all) = (Vec::new(), 0, true);
    tables.scan(HOST_TABLE, &prefix, &after_prefix(&prefix), false, &mut |key, value| {
        if keys.len() == limits::MODULE_REMOVED_ROWS || bytes >= limits::MODULE_REMOVED_BYTES {
            are_all = false;
            return ControlFlow::Break(());
        }
        keys.push(key.to_vec());
        bytes += key.len() + value.len();
        ControlFlow::Continue(())
    })?;
    Ok((keys, are_all))
}
