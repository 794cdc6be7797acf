//! Takes components out of the state that others have taken the place of: machines whose schema is below that of the rows,
//! which can never run again, and of each module the versions before the one that can be gone back to.
//!
//! Which these are follows from the state alone. They go in bounded steps, an entry each, which the leader proposes
//! (`upkeep`); one that is proposed twice, or comes late, does no harm.

use bytes::Bytes;
use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;

use super::machine::commands::{self as machine_commands, FAILED_PRECONDITION, Failed, refuse};
use super::module::commands::{module_slots, needs};

/// The step that is due, if there is such a component.
pub fn next_step(tables: &impl Tables) -> Result<Option<pb::RemoveComponentStep>, StorageError> {
    let (machines, modules) = (machine_commands::slots(tables)?, module_slots(tables)?);
    let blobs = machine_commands::blobs(tables)?;
    let came_before = |blob: &pb::Blob, other: &[u8]| {
        blobs.get(other).is_some_and(|other| blob.number < other.number)
    };
    for (digest, blob) in &blobs {
        let readiness = machine_commands::readiness(tables, digest)?;
        let Some(told) = readiness.values().find(|it| it.refusal.is_empty()) else { continue };
        let is_superseded = if blob.for_module {
            let is_left_behind = |slot: &pb::ModuleSlot| {
                slot.name == told.name
                    && came_before(blob, &slot.digest)
                    && came_before(blob, &slot.previous)
            };
            modules.iter().any(is_left_behind) && !modules.iter().any(|slot| needs(slot, digest))
        } else {
            // One that was put after the active one stays, so that whoever did is told why it cannot take over.
            machines.migration.is_none()
                && told.schema_version < machines.schema_version
                && came_before(blob, &machines.active)
        };
        if is_superseded {
            return Ok(Some(pb::RemoveComponentStep { digest: Bytes::copy_from_slice(digest) }));
        }
    }
    Ok(None)
}

pub(crate) fn go_on(step: &pb::RemoveComponentStep, overlay: &mut Overlay) -> Result<(), Failed> {
    if next_step(overlay)?.as_ref() != Some(step) {
        let message = "this component is not the next to be removed, or is gone";
        return Err(refuse(FAILED_PRECONDITION, message).into());
    }
    let digest = machine_commands::digest_of(&step.digest)?;
    Ok(machine_commands::shorten_component(overlay, &digest)?)
}
