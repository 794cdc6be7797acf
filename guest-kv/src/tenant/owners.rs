//! Finds the tenant of a name, of a user and of a lease.
//!
//! The rows are in `meta`. Lease IDs are 8 bytes big-endian:
//! - `tenantName/` and a tenant's name -> the tenant's prefix.
//! - `tenantOwner/` and a lease ID -> the name of the tenant whose user granted the lease.
//! - `tenantLease/`, a tenant's name, a slash and a lease ID -> an empty value.
//!
//! Invariant: a tenant's `leases` equals the number of its `tenantLease/` rows. If etcd revokes a
//! lease while it serves a backup of this store, the lease's rows remain until `recount` removes
//! them.

use std::ops::ControlFlow;

use crate::auth::{self, User};
use crate::mvcc::attachments::lease_key;
use crate::mvcc::revision::number;
use crate::mvcc::usage::{self, Tenant};
use crate::tables::{META, Tables, corrupt, prefix_end, scan_all};

const NAMES: &[u8] = b"tenantName/";
const OWNERS: &[u8] = b"tenantOwner/";
const LEASES: &[u8] = b"tenantLease/";
const PAGE_ROWS: u32 = 1000;
const FEW_ROLES: usize = 4;

pub fn named<T: Tables>(tables: &T, name: &str) -> Option<Tenant> {
    let prefix = tables.get(META, &[NAMES, name.as_bytes()].concat(), <[u8]>::to_vec)?;
    Tenant::of_key(tables, &prefix)
}

pub fn add_name<T: Tables>(tables: &mut T, tenant: &Tenant) {
    tables.put(META, &[NAMES, tenant.name.as_bytes()].concat(), &tenant.prefix);
}

pub fn remove_name<T: Tables>(tables: &mut T, tenant: &Tenant) {
    tables.delete(META, &[NAMES, tenant.name.as_bytes()].concat());
}

pub fn of_user<T: Tables>(tables: &T, name: &str) -> Option<Tenant> {
    let row = auth::user_row(tables, name)?;
    let user = User::expect(&row);
    // One search for any tenant may spare one for each role.
    if user.is_root() || user.roles.len() > FEW_ROLES && !usage::has_tenants(tables) {
        return None;
    }
    user.roles.iter().find_map(|role| named(tables, role))
}

/// The name of the tenant that owns a lease.
pub fn of_lease<T: Tables>(tables: &T, id: i64) -> Option<String> {
    tables.get(META, &owner_key(id), |name| String::from_utf8_lossy(name).into_owned())
}

/// Returns the IDs of a tenant's first `limit` leases.
pub fn leases_of<T: Tables>(tables: &T, name: &str, limit: usize) -> Vec<i64> {
    let start = [LEASES, name.as_bytes(), b"/"].concat();
    ids(tables, &start, &start, limit)
}

/// Returns up to `limit` IDs of leases that tenants own, starting at the encoded ID `from`.
pub fn owned_from<T: Tables>(tables: &T, from: &[u8], limit: usize) -> Vec<i64> {
    ids(tables, OWNERS, &[OWNERS, from].concat(), limit)
}

fn ids<T: Tables>(tables: &T, prefix: &[u8], start: &[u8], limit: usize) -> Vec<i64> {
    let mut ids = Vec::new();
    let _ = scan_all(tables, META, start, &prefix_end(prefix), PAGE_ROWS, &mut |key, _| {
        ids.push(number(key, prefix.len()).unwrap_or_else(|| corrupt("invalid lease of a tenant")));
        if ids.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    ids
}

/// Records the tenant of `user`, if there is one, as the owner of a lease that was just granted.
pub fn set_owner<T: Tables>(tables: &mut T, id: i64, user: &str) {
    disown(tables, id);
    let Some(mut tenant) = of_user(tables, user) else { return };
    tables.put(META, &owner_key(id), tenant.name.as_bytes());
    tables.put(META, &listed_key(&tenant.name, id), &[]);
    tenant.leases += 1;
    tenant.put(tables);
}

/// Removes the rows of a lease's owner, if it has one.
pub fn disown<T: Tables>(tables: &mut T, id: i64) {
    let Some(name) = of_lease(tables, id) else { return };
    let tenant = named(tables, &name);
    tables.delete(META, &owner_key(id));
    tables.delete(META, &listed_key(&name, id));
    if let Some(mut tenant) = tenant {
        tenant.leases = tenant.leases.saturating_sub(1);
        tenant.put(tables);
    }
}

fn owner_key(id: i64) -> Vec<u8> {
    [OWNERS, &lease_key(id)].concat()
}

fn listed_key(name: &str, id: i64) -> Vec<u8> {
    [LEASES, name.as_bytes(), b"/", &lease_key(id)].concat()
}
