//! The host commands that store and discard an uploaded component and its readiness reports.

use instar_storage::{Overlay, StorageError, Tables};
use proto::instar::log as pb;

use super::command::{
    CommandContext, FAILED_PRECONDITION, Failed, INVALID_ARGUMENT, NOT_FOUND, digest_of, reject,
};
use super::host_table::{
    blob, blobs, is_whole, remove_component, slots, write_blob, write_chunk, write_ready,
};
use super::module::commands as module_commands;
use crate::limits;

/// Appends a chunk to a component. A chunk that is already stored is accepted and ignored.
pub(super) fn put_chunk(
    chunk: &pb::PutChunk,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    let digest = digest_of(&chunk.digest)?;
    if chunk.size_bytes == 0 || chunk.size_bytes > limits::COMPONENT_BYTES as u64 {
        let limit = limits::COMPONENT_BYTES;
        return Err(reject(INVALID_ARGUMENT, format!("a component has 1 to {limit} bytes")).into());
    }
    let known = blob(overlay, &digest)?;
    let mut blob = match known {
        Some(blob) => blob,
        None => {
            make_room(overlay, context, chunk.for_module)?;
            let (size_bytes, for_module) = (chunk.size_bytes, chunk.for_module);
            let number = next_number(overlay)?;
            pb::Blob { size_bytes, number, for_module, ..pb::Blob::default() }
        }
    };
    if blob.size_bytes != chunk.size_bytes || blob.for_module != chunk.for_module {
        let message = "another size was named for this component, or it is here as a module already, or as a machine";
        return Err(reject(INVALID_ARGUMENT, message).into());
    }
    let end = chunk.offset.saturating_add(chunk.data.len() as u64);
    if chunk.offset >= blob.received_bytes {
        if chunk.offset > blob.received_bytes || end > blob.size_bytes || chunk.data.is_empty() {
            let message = "a part of the component is missing; put it again";
            return Err(reject(FAILED_PRECONDITION, message).into());
        }
        write_chunk(overlay, &digest, blob.chunks, &chunk.data)?;
        blob.received_bytes = end;
        blob.chunks += 1;
    }
    if end == blob.size_bytes {
        // Also for a repeated upload: the component that was uploaded last is the one that the
        // operator means.
        blob.number = next_number(overlay)?;
        blob.is_passed_over = false;
    }
    Ok(write_blob(overlay, &digest, &blob)?)
}

/// An upload number above those of all stored components.
fn next_number(tables: &impl Tables) -> Result<u64, StorageError> {
    Ok(blobs(tables)?.values().map(|blob| blob.number).max().unwrap_or(0) + 1)
}

/// Makes room for one more component by removing the oldest ones that are neither active nor a
/// rollback target.
fn make_room(
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
    for_module: bool,
) -> Result<(), StorageError> {
    let slots = slots(overlay)?;
    let modules = module_commands::module_slots(overlay)?;
    let mut blobs: Vec<_> = blobs(overlay)?.into_iter().collect();
    blobs.retain(|(_, blob)| blob.for_module == for_module);
    blobs.sort_by_key(|(_, blob)| blob.number);
    let limit = if for_module { limits::MODULE_BLOBS } else { limits::MACHINE_BLOBS };
    let mut excess = (blobs.len() + 1).saturating_sub(limit);
    for (digest, _) in &blobs {
        if excess == 0 {
            break;
        }
        if *digest == context.active || slots.previous == digest.as_slice() {
            continue;
        }
        if modules.iter().any(|slot| module_commands::needs(slot, digest)) {
            continue;
        }
        remove_component(overlay, digest)?;
        excess -= 1;
    }
    Ok(())
}

/// Removes a module's component, unless it is a current or rollback version. Like an eviction, this
/// takes one entry, so that no activation can come between the check and the removal.
pub(super) fn discard(discard: &pb::DiscardUpload, overlay: &mut Overlay) -> Result<(), Failed> {
    let digest = digest_of(&discard.digest)?;
    let is_module = blob(overlay, &digest)?.is_some_and(|blob| blob.for_module);
    let modules = module_commands::module_slots(overlay)?;
    if is_module && !modules.iter().any(|slot| module_commands::needs(slot, &digest)) {
        remove_component(overlay, &digest)?;
    }
    Ok(())
}

/// Stores a member's readiness report.
pub(super) fn record_ready(ready: &pb::Ready, overlay: &mut Overlay) -> Result<(), Failed> {
    let digest = digest_of(&ready.digest)?;
    if !blob(overlay, &digest)?.as_ref().is_some_and(is_whole) {
        return Err(reject(NOT_FOUND, "the component is not there any more").into());
    }
    Ok(write_ready(overlay, &digest, ready)?)
}
