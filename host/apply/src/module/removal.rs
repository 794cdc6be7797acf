//! Removes a module from the state: first its components, then its private rows and timers, and
//! last its slot.
//!
//! A module can have any number of rows, so it is removed in bounded steps, one per entry,
//! interleaved with client requests. The slot records that the removal is in progress, so it
//! continues after restarts, leader changes and snapshots. The leader proposes the steps
//! (`instar_node::leader_tasks`). A duplicate or late step is harmless.
//!
//! The name cannot be activated until the removal ends. An upload under that name waits too
//! (`instar_api::admin::module`), because it would be removed with the other components.

use std::ops::ControlFlow;

use instar_config::logging::shell_word;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use proto::after_prefix;
use proto::instar::log as pb;

use super::commands::{data_prefixes, module_slots, remove_slot, unknown, write_slot};
use crate::command::{FAILED_PRECONDITION, Failed, reject};
use crate::host_table::{self, MachineDigest};
use crate::limits;

/// The next step, if a module is being removed.
pub fn next_step(tables: &impl Tables) -> Result<Option<pb::RemoveModuleStep>, StorageError> {
    let removing_slot = module_slots(tables)?.into_iter().find(|slot| slot.removing);
    Ok(removing_slot.map(|slot| pb::RemoveModuleStep { name: slot.name }))
}

/// Starts a removal and takes its first step. Repeating the command takes another step.
pub(crate) fn begin(remove: &pb::RemoveModule, overlay: &mut Overlay) -> Result<(), Failed> {
    let name = &remove.name;
    let slot = match module_slots(overlay)?.into_iter().find(|slot| slot.name == *name) {
        Some(slot) if slot.enabled => {
            let rules =
                crate::machine::environment::of(&crate::host_table::slots(overlay)?).rules();
            // Where the digest covers the text, the text cannot change.
            let word = if rules.has_stable_codes { shell_word(name) } else { name.clone() };
            let message = format!(
                "the module {name:?} is active; disable it first: `instarctl module disable {word}`"
            );
            return Err(reject(FAILED_PRECONDITION, message).into());
        }
        Some(slot) => slot,
        // The module was uploaded but never activated.
        None if component_of(name, overlay)?.is_some() => {
            pb::ModuleSlot { name: name.clone(), ..pb::ModuleSlot::default() }
        }
        None => return Err(unknown(name).into()),
    };
    write_slot(overlay, &pb::ModuleSlot { removing: true, ..slot })?;
    Ok(remove_some(name, overlay)?)
}

pub(crate) fn execute_step(
    step: &pb::RemoveModuleStep,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    let name = &step.name;
    if module_slots(overlay)?.iter().any(|slot| slot.removing && slot.name == *name) {
        return Ok(remove_some(name, overlay)?);
    }
    Err(reject(FAILED_PRECONDITION, format!("the module {name:?} is not being removed")).into())
}

/// Removes as much as one entry may: part of a component, or some rows. The slot is removed with
/// the last rows.
fn remove_some(name: &str, overlay: &mut Overlay) -> Result<(), StorageError> {
    if let Some(digest) = component_of(name, overlay)? {
        return host_table::shorten_component(overlay, &digest);
    }
    let (keys, are_all) = first_rows(name, overlay)?;
    for key in keys {
        overlay.delete(HOST_TABLE, &key)?;
    }
    if are_all { remove_slot(overlay, name) } else { Ok(()) }
}

/// A remaining component with this name, except one that another module runs.
fn component_of(name: &str, tables: &impl Tables) -> Result<Option<MachineDigest>, StorageError> {
    let slots = module_slots(tables)?;
    for (digest, blob) in host_table::blobs(tables)? {
        let is_shared = slots.iter().any(|it| it.name != name && it.digest == digest.as_slice());
        if !blob.for_module || is_shared {
            continue;
        }
        let readiness = host_table::readiness(tables, &digest)?;
        if readiness.values().any(|ready| ready.refusal.is_empty() && ready.name == name) {
            return Ok(Some(digest));
        }
    }
    Ok(None)
}

/// The keys of a module's first private rows and timers, and whether these are all of them.
fn first_rows(name: &str, tables: &impl Tables) -> Result<(Vec<Vec<u8>>, bool), StorageError> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut are_all = true;
    for prefix in data_prefixes(name) {
        tables.scan(HOST_TABLE, &prefix, &after_prefix(&prefix), false, &mut |key, value| {
            if keys.len() == limits::MODULE_REMOVED_ROWS || bytes >= limits::MODULE_REMOVED_BYTES {
                are_all = false;
                return ControlFlow::Break(());
            }
            keys.push(key.to_vec());
            bytes += key.len() + value.len();
            ControlFlow::Continue(())
        })?;
    }
    Ok((keys, are_all))
}
