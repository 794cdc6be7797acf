//! Counts the existing keys of tenants. It works in steps, so that requests can run in between.
//!
//! A new tenant's keys are counted once. All tenants are recounted when keys or leases may have
//! changed without being counted: after authentication was off, and after a restore, because etcd
//! may have served the backup in between.
//!
//! The `meta` row `tenantsChecked` tracks a recount:
//! - Missing: a recount is due. Backups never include the row, so a restore causes a recount.
//! - A lease ID: the owners of leases are being checked, and the check resumes at this ID.
//! - Empty: all owners are checked. Each tenant's `cursor` says whether keys are left to count.

use std::ops::ControlFlow;

use crate::mvcc::attachments::{lease_exists, lease_key};
use crate::mvcc::index::Entry;
use crate::mvcc::usage::{self, Tenant};
use crate::tables::{CURRENT, META, Tables, prefix_end};
use crate::tenant::owners;

const CHECKED_KEY: &[u8] = b"tenantsChecked";
/// Keys or leases per step, which takes a few milliseconds.
const STEP_ROWS: u32 = 1000;

pub fn set_checked<T: Tables>(tables: &mut T) {
    tables.put(META, CHECKED_KEY, &[]);
}

/// Requests a recount of all tenants.
pub fn request<T: Tables>(tables: &mut T) {
    if usage::has_tenants(tables) {
        tables.delete(META, CHECKED_KEY);
    }
}

/// Whether a recount of all tenants was requested and has not begun.
pub fn is_requested<T: Tables>(tables: &T) -> bool {
    tables.get(META, CHECKED_KEY, |_| ()).is_none()
}

/// Deletes the row `tenantsChecked` if no tenant is left.
pub fn forget_if_unused<T: Tables>(tables: &mut T) {
    if !usage::has_tenants(tables) {
        tables.delete(META, CHECKED_KEY);
    }
}

/// Whether `step` has work, in a store that has tenants.
pub fn is_due<T: Tables>(tables: &T) -> bool {
    tables.get(META, CHECKED_KEY, <[u8]>::is_empty) != Some(true)
        || Tenant::all(tables).iter().any(|tenant| tenant.cursor.is_some())
}

pub fn step<T: Tables>(tables: &mut T) {
    match tables.get(META, CHECKED_KEY, <[u8]>::to_vec) {
        None => {
            for mut tenant in Tenant::all(tables) {
                (tenant.bytes, tenant.keys) = (0, 0);
                tenant.cursor = Some(tenant.prefix.clone());
                tenant.put(tables);
            }
            tables.put(META, CHECKED_KEY, &lease_key(0));
        }
        Some(from) if !from.is_empty() => check_owners(tables, &from),
        Some(_) => {
            if let Some(tenant) = Tenant::all(tables).into_iter().find(|it| it.cursor.is_some()) {
                count_keys(tables, tenant);
            }
        }
    }
}

fn check_owners<T: Tables>(tables: &mut T, from: &[u8]) {
    let mut ids = owners::owned_from(tables, from, STEP_ROWS as usize + 1);
    match ids.split_off(ids.len().min(STEP_ROWS as usize)).first() {
        Some(next) => tables.put(META, CHECKED_KEY, &lease_key(*next)),
        None => set_checked(tables),
    }
    for id in ids {
        if !lease_exists(tables, id) {
            owners::disown(tables, id);
        }
    }
}

/// Counts the tenant's next keys, and writes its row.
pub fn count_keys<T: Tables>(tables: &mut T, mut tenant: Tenant) {
    let Some(start) = tenant.cursor.take() else { return };
    let end = prefix_end(&tenant.prefix);
    let mut entries = Vec::new();
    tenant.cursor = tables.scan(CURRENT, &start, &end, STEP_ROWS, &mut |_, entry| {
        entries.push(Entry::parse(entry));
        ControlFlow::Continue(())
    });
    tenant.keys += entries.len() as u64;
    tenant.bytes += entries.iter().map(|it| usage::row_bytes(tables, it.row_key())).sum::<u64>();
    tenant.lowest_bytes = tenant.bytes;
    tenant.put(tables);
}
