//! Splits a component into the log entries that upload it.

use bytes::Bytes;
use instar_apply::host_table;
use instar_storage::{StorageError, View, component_digest};
use proto::instar::log::PutChunk;

use crate::limits::MACHINE_CHUNK_BYTES;

/// What is uploaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Upload {
    Module,
    Machine,
    /// It only has to be in the state, for a rollback.
    ActiveMachine,
}

/// The chunks of a component that are not in the state yet.
pub fn chunks(view: &View, component: &Bytes, kind: Upload) -> Result<Vec<PutChunk>, StorageError> {
    let digest = component_digest(component);
    let mut first = host_table::blob(view, &digest)?.map_or(0, |blob| blob.received_bytes as usize);
    if kind != Upload::ActiveMachine && first == component.len() {
        // Resending the last chunk makes this a module's newest component, which is the one that
        // gets activated, and starts a new dry run of a state machine.
        first = first.saturating_sub(MACHINE_CHUNK_BYTES);
    }
    let chunk = |offset: usize| PutChunk {
        digest: Bytes::copy_from_slice(&digest),
        size_bytes: component.len() as u64,
        offset: offset as u64,
        data: component.slice(offset..component.len().min(offset + MACHINE_CHUNK_BYTES)),
        for_module: kind == Upload::Module,
    };
    Ok((first..component.len()).step_by(MACHINE_CHUNK_BYTES).map(chunk).collect())
}
