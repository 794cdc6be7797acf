//! The rows of the host table that describe components: slots, upload records, chunks and
//! readiness reports.
//!
//! The table is durable and part of every snapshot. No state machine can access it.
//!
//! Table 4294901760, `instar-machines`, holds the uploaded state machines and modules. Each key begins with its kind
//! (1 byte), and numbers in keys are big-endian. Each item gives the key, and then the value. Sizes in parentheses are
//! in bytes, and `MODULE` stands for a module's name and a zero byte.
//!
//! - Kind 0: `Slots`, the active and previous state machines, the schema of the data, and the execution environment.
//! - Kind 1, then a component's SHA-256 (32): `Blob`, how much of it has been uploaded.
//! - Kind 2, then the same, and a chunk number from 0 (4): that chunk.
//! - Kind 3, then the same SHA-256, and a member ID (8): `Ready`, the result of preparing it on that member.
//! - Kind 16, then a module's name: `ModuleSlot`.
//! - Kind 17, then `MODULE`, a private row's key: its value.
//! - Kind 18, then `MODULE`, a timer's name: `ModuleTimer`.
//! - Kind 19, then `MODULE`, the due time (8), the timer's name: empty. It orders the timers.
//! - Kind 20: `WallClock`, the latest time that a module has seen.
//! - Kind 21, then `MODULE`, a hash of a user name and a request ID (16): `CallRecord`, that call's result.
//! - Kind 22, then `MODULE`, the call's replicated time (8), the same hash: `CallRecordSize`. It orders the records.
//! - Kind 23, then `MODULE`, optionally a hash of a user name (16): `CallRecordSize` of all its records, or of that
//!   user's.
//! - Kind 24, then `MODULE`: `FailedStep`, where its activation hook stopped.
//! - Kind 25: `FormerMounts`, the prefixes that still reject puts.
//! - Kind 26, then `MODULE`: empty. It says that a tenant has stored something in the module.
//! - Kind 26, then `MODULE`, 17 or 18 (1), a row's key or a timer's name: `TenantRows`, its tenant and size.
//! - Kind 26, then `MODULE`, 0 (1), a tenant's name, `/` and its ID in decimal: `TenantRows`, the sum of its sizes.
//! - Kind 32: `PutTokenKey`, the key that signs user tokens.
//! - Kind 33: empty. It marks a state that was taken over from etcd.
//! - Kind 34: `SignOutCount`.
//! - Kind 34, then a hash of a user name (16): `EndedTokens`, the tokens that this user has ended by signing out.
//! - Kind 35: `IndexOffset`, what modules see added to the log index since revisions were skipped.
//! - Kind 36: `ClusterLimits`, the quota and the retention that are set for the cluster.
//!
//! The hashes of a call or a user are the first 16 bytes of the SHA-256 of their strings, each preceded by its length
//! (8 bytes, big-endian).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW};
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::after_prefix;
use proto::instar::log as pb;

use crate::limits;

/// Key tags. `module::commands` uses those from 16 on.
const BLOB: u8 = 1;
const CHUNK: u8 = 2;
const READY: u8 = 3;

/// The digest that identifies a component.
pub type MachineDigest = [u8; 32];

/// The key of the `IndexOffset`.
pub(crate) const INDEX_OFFSET_ROW: &[u8] = &[35];

/// The record of the active and the previous machine. Both are empty before the first activation.
pub fn slots(tables: &impl Tables) -> Result<pb::Slots, StorageError> {
    Ok(row(tables, SLOTS_ROW)?.unwrap_or_default())
}

pub fn write_slots(overlay: &mut Overlay, slots: &pb::Slots) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, SLOTS_ROW, &slots.encode_to_vec())
}

pub fn blob(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<Option<pb::Blob>, StorageError> {
    row(tables, &key(BLOB, digest))
}

/// The records of all components, including partial uploads.
pub fn blobs(tables: &impl Tables) -> Result<BTreeMap<MachineDigest, pb::Blob>, StorageError> {
    let mut blobs = BTreeMap::new();
    rows(tables, &[BLOB], |key, value| {
        if let (Some(digest), Ok(blob)) = (digest_in(key), pb::Blob::decode(value)) {
            blobs.insert(digest, blob);
        }
    })?;
    Ok(blobs)
}

pub(crate) fn write_blob(
    overlay: &mut Overlay,
    digest: &MachineDigest,
    blob: &pb::Blob,
) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, &key(BLOB, digest), &blob.encode_to_vec())
}

/// Whether a component is fully uploaded.
pub fn is_whole(blob: &pb::Blob) -> bool {
    blob.received_bytes == blob.size_bytes
}

/// The bytes of a component, if it is fully uploaded.
pub fn component(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<Option<Vec<u8>>, StorageError> {
    if !blob(tables, digest)?.as_ref().is_some_and(is_whole) {
        return Ok(None);
    }
    let mut component = Vec::new();
    rows(tables, &key(CHUNK, digest), |_, value| component.extend_from_slice(value))?;
    Ok(Some(component))
}

pub(crate) fn write_chunk(
    overlay: &mut Overlay,
    digest: &MachineDigest,
    number: u32,
    data: &[u8],
) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, &chunk_key(digest, number), data)
}

/// The members' readiness reports for a component, by member id.
pub fn readiness(
    tables: &impl Tables,
    digest: &MachineDigest,
) -> Result<BTreeMap<u64, pb::Ready>, StorageError> {
    let mut readiness = BTreeMap::new();
    rows(tables, &key(READY, digest), |_, value| {
        if let Ok(ready) = pb::Ready::decode(value) {
            readiness.insert(ready.member_id, ready);
        }
    })?;
    Ok(readiness)
}

pub(crate) fn write_ready(
    overlay: &mut Overlay,
    digest: &MachineDigest,
    ready: &pb::Ready,
) -> Result<(), StorageError> {
    overlay.put(HOST_TABLE, &ready_key(digest, ready.member_id), &ready.encode_to_vec())
}

/// Removes a component and its readiness reports.
pub(crate) fn remove_component(
    overlay: &mut Overlay,
    digest: &MachineDigest,
) -> Result<(), StorageError> {
    for kind in [BLOB, CHUNK, READY] {
        let start = key(kind, digest);
        overlay.delete_range(HOST_TABLE, &start, &after_prefix(&start))?;
    }
    Ok(())
}

/// Removes as many chunks as one entry may, from the end, so that the rest is a valid partial
/// upload. The readiness reports are removed with the last chunk.
pub(crate) fn shorten_component(
    overlay: &mut Overlay,
    digest: &MachineDigest,
) -> Result<(), StorageError> {
    let mut blob = blob(overlay, digest)?.unwrap_or_default();
    let mut bytes = 0;
    while blob.chunks > 0 && bytes < limits::MODULE_REMOVED_BYTES {
        blob.chunks -= 1;
        let key = chunk_key(digest, blob.chunks);
        overlay.get(HOST_TABLE, &key, &mut |chunk| bytes += chunk.len())?;
        overlay.delete(HOST_TABLE, &key)?;
    }
    if blob.chunks == 0 {
        return remove_component(overlay, digest);
    }
    blob.received_bytes = blob.received_bytes.saturating_sub(bytes as u64);
    write_blob(overlay, digest, &blob)
}

/// Reads and decodes a row. Returns `None` if the row or the host table does not exist.
pub(crate) fn row<M: Message + Default>(
    tables: &impl Tables,
    key: &[u8],
) -> Result<Option<M>, StorageError> {
    if tables.kind(HOST_TABLE).is_none() {
        return Ok(None);
    }
    let mut decoded = None;
    tables.get(HOST_TABLE, key, &mut |value| decoded = Some(M::decode(value)))?;
    decoded.transpose().map_err(|error| StorageError::corrupt("the machines' table", error))
}

pub(crate) fn rows(
    tables: &impl Tables,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StorageError> {
    if tables.kind(HOST_TABLE).is_none() {
        return Ok(());
    }
    tables.scan(HOST_TABLE, prefix, &after_prefix(prefix), false, &mut |key, value| {
        visit(key, value);
        ControlFlow::Continue(())
    })
}

fn key(kind: u8, digest: &MachineDigest) -> Vec<u8> {
    [&[kind], digest.as_slice()].concat()
}

fn chunk_key(digest: &MachineDigest, number: u32) -> Vec<u8> {
    [&key(CHUNK, digest), number.to_be_bytes().as_slice()].concat()
}

fn ready_key(digest: &MachineDigest, member_id: u64) -> Vec<u8> {
    [&key(READY, digest), member_id.to_be_bytes().as_slice()].concat()
}

fn digest_in(key: &[u8]) -> Option<MachineDigest> {
    key.get(1..33)?.try_into().ok()
}
