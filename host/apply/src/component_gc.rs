//! Removes superseded components from the state: machines whose schema is older than the rows',
//! which can never run again, and module versions older than the rollback version.
//!
//! The state alone determines which components are superseded. The leader proposes the removal in
//! bounded steps, one per entry (`instar_node::leader_tasks`). A duplicate or late step is rejected and
//! changes nothing.

use bytes::Bytes;
use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;

use super::command::{self, FAILED_PRECONDITION, Failed, reject};
use super::host_table;
use super::module::commands::{module_slots, needs};

/// The next removal step, or `None` if no component is superseded.
pub fn next_step(tables: &impl Tables) -> Result<Option<pb::RemoveComponentStep>, StorageError> {
    let (machines, modules) = (host_table::slots(tables)?, module_slots(tables)?);
    let blobs = host_table::blobs(tables)?;
    let is_older = |blob: &pb::Blob, other: &[u8]| {
        blobs.get(other).is_some_and(|other| blob.number < other.number)
    };
    for (digest, blob) in &blobs {
        let readiness = host_table::readiness(tables, digest)?;
        let Some(ready) = readiness.values().find(|it| it.refusal.is_empty()) else { continue };
        let is_superseded = if blob.for_module {
            let is_outdated = |slot: &pb::ModuleSlot| {
                slot.name == ready.name
                    && is_older(blob, &slot.digest)
                    && is_older(blob, &slot.previous)
            };
            modules.iter().any(is_outdated) && !modules.iter().any(|slot| needs(slot, digest))
        } else {
            // Keep a machine that was uploaded after the active one, so that its activation can
            // report why it is rejected.
            machines.migration.is_none()
                && ready.schema_version < machines.schema_version
                && is_older(blob, &machines.active)
        };
        if is_superseded {
            return Ok(Some(pb::RemoveComponentStep { digest: Bytes::copy_from_slice(digest) }));
        }
    }
    Ok(None)
}

pub(crate) fn execute_step(
    step: &pb::RemoveComponentStep,
    overlay: &mut Overlay,
) -> Result<(), Failed> {
    if next_step(overlay)?.as_ref() != Some(step) {
        let message = "this component is not the next to be removed, or is gone";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let digest = command::digest_of(&step.digest)?;
    Ok(host_table::shorten_component(overlay, &digest)?)
}
