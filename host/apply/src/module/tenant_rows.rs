//! Counts the private rows and timers that each tenant's calls have stored in a module.
//!
//! A row belongs to the tenant whose call wrote it last. If a timer, a reaction or another caller replaces
//! or moves a tenant's row, the new row stays that tenant's. `host_table.rs` has the layout.
//!
//! Invariants:
//! - A tenant's sum is that of the sizes in its records.
//! - A module that no tenant has called has no row here, and its writes cost one more lookup.

use std::collections::BTreeMap;

use instar_runtime::Written;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log::TenantRows;
use proto::instar::v1::Tenant;

use super::commands::{ROW, TENANT_ROWS, TIMER, prefix};
use crate::host_table;

/// The start of the rejection of a call that would store too much.
pub const TENANT_ROWS_FULL: &str = "instar: the tenant has reached its --max-bytes in the module";
/// Marks a tenant's sum, where a record has `ROW` or `TIMER`.
const SUM: u8 = 0;
/// What a row and its record take besides their keys and the value.
const OVERHEAD_BYTES: usize = 64;

/// The size of what a tenant has stored in a module.
pub fn tenant_bytes(
    tables: &impl Tables,
    module: &str,
    tenant: &Tenant,
) -> Result<u64, StorageError> {
    let sum = host_table::row::<TenantRows>(tables, &key(module, SUM, owner(tenant).as_bytes()))?;
    Ok(sum.map_or(0, |sum| sum.bytes))
}

/// The most that these writes add to a sum.
pub(super) fn added_bytes(written: &Written) -> u64 {
    changes(written).filter_map(|(_, _, bytes)| bytes).sum()
}

/// Updates the records and the sums for rows and timers that are being written.
pub(super) fn record(
    overlay: &mut Overlay,
    module: &str,
    written: &Written,
    caller: Option<&Tenant>,
) -> Result<(), StorageError> {
    if changes(written).next().is_none() {
        return Ok(());
    }
    let in_use = prefix(TENANT_ROWS, module);
    if !overlay.get(HOST_TABLE, &in_use, &mut |_| ())? {
        if caller.is_none() {
            return Ok(());
        }
        overlay.put(HOST_TABLE, &in_use, &[])?;
    }
    let mut deleted_bytes = BTreeMap::new();
    for (kind, name, _) in changes(written).filter(|(_, _, bytes)| bytes.is_none()) {
        if let Some(TenantRows { owner, bytes }) = release(overlay, module, kind, name)? {
            *deleted_bytes.entry(owner).or_default() += bytes;
        }
    }
    for (kind, name, bytes) in changes(written) {
        let Some(bytes) = bytes else { continue };
        let of_replaced = release(overlay, module, kind, name)?.map(|it| it.owner);
        if let Some(owner) =
            caller.map(owner).or(of_replaced).or_else(|| owner_of_moved(&mut deleted_bytes, bytes))
        {
            add(overlay, module, &owner, bytes.cast_signed())?;
            let record = TenantRows { owner, bytes }.encode_to_vec();
            overlay.put(HOST_TABLE, &key(module, kind, name), &record)?;
        }
    }
    Ok(())
}

/// Chooses the tenant for a new row that may replace a deleted one. The host cannot tell which row was moved, so
/// each tenant is charged about as many bytes of new rows as it had in the deleted rows.
fn owner_of_moved(deleted_bytes: &mut BTreeMap<String, u64>, bytes: u64) -> Option<String> {
    let (owner, left) = deleted_bytes.iter_mut().max_by_key(|(_, left)| **left)?;
    *left = left.saturating_sub(bytes);
    Some(owner.clone())
}

/// Stops counting a timer that has fired for the last time.
pub(super) fn release_timer(
    overlay: &mut Overlay,
    module: &str,
    name: &[u8],
) -> Result<(), StorageError> {
    release(overlay, module, TIMER, name).map(drop)
}

/// The kind, the name and the new size of each row and timer. A deleted one has no size.
fn changes(written: &Written) -> impl Iterator<Item = (u8, &[u8], Option<u64>)> {
    let rows =
        written.rows.iter().map(|(key, value)| (ROW, key, value.as_ref().map(|it| it.len())));
    let timers = written.timers.iter();
    let timers =
        timers.map(|(name, timer)| (TIMER, name, timer.as_ref().map(|it| it.payload.len())));
    rows.chain(timers).map(|(kind, name, bytes)| {
        (kind, &name[..], bytes.map(|bytes| (2 * name.len() + bytes + OVERHEAD_BYTES) as u64))
    })
}

/// Removes a record, and returns it.
fn release(
    overlay: &mut Overlay,
    module: &str,
    kind: u8,
    name: &[u8],
) -> Result<Option<TenantRows>, StorageError> {
    let key = key(module, kind, name);
    let Some(TenantRows { owner, bytes }) = host_table::row(overlay, &key)? else {
        return Ok(None);
    };
    overlay.delete(HOST_TABLE, &key)?;
    add(overlay, module, &owner, bytes.cast_signed().saturating_neg())?;
    Ok(Some(TenantRows { owner, bytes }))
}

fn add(overlay: &mut Overlay, module: &str, owner: &str, bytes: i64) -> Result<(), StorageError> {
    let key = key(module, SUM, owner.as_bytes());
    let mut sum = host_table::row::<TenantRows>(overlay, &key)?.unwrap_or_default();
    sum.bytes = sum.bytes.saturating_add_signed(bytes);
    match sum.bytes {
        0 => overlay.delete(HOST_TABLE, &key),
        _ => overlay.put(HOST_TABLE, &key, &sum.encode_to_vec()),
    }
}

fn owner(tenant: &Tenant) -> String {
    format!("{}/{}", tenant.name, tenant.id)
}

fn key(module: &str, kind: u8, name: &[u8]) -> Vec<u8> {
    [&prefix(TENANT_ROWS, module)[..], &[kind], name].concat()
}
