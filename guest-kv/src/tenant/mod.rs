//! Tenants. A tenant is a key prefix and a set of limits. Its users are those who have the role
//! with the tenant's name.
//!
//! All rows are in `meta`, so the schema is the same as in state machines without tenants.
//! - `mvcc::usage` stores a tenant's record and usage.
//! - `owners` finds the tenant of a name, a user or a lease.
//! - `limits` and `access` check requests.
//! - `recount` counts existing keys.
//! - `predecessors` hides the history of a deleted tenant.
//!
//! Invariants:
//! - Nothing is counted or limited while authentication is off. When it is enabled, all usage is
//!   recounted.
//! - A user has the role of at most one tenant. A user with the root role belongs to none.
//! - A tenant's client gets only etcd's errors, except while the tenant is being deleted.

pub mod access;
pub mod limits;
pub mod owners;
mod predecessors;
pub mod recount;

use crate::auth::{self, Access, READ_WRITE, Role, User};
use crate::mvcc::attachments::lease_exists;
use crate::mvcc::state::State;
use crate::mvcc::usage::{PREFIX_BYTES_MAX, Tenant};
use crate::rejection::Rejection;
use crate::tables::{CURRENT, Tables, prefix_end};
use crate::wire;
use crate::wire::auth::{AuthChange, Permission};
use crate::wire::tenant::{Action, Limits, NameQuery, TenantChange};

const TENANTS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 64;
/// The leases that one request lists or releases.
const STEP_LEASES: usize = 1000;
/// Kubernetes' API server reads it outside its prefix, and logs errors if it may not.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// A control plane of 500 nodes stays well below each. An API server has a connection and a watcher for
/// each kind of resource, so three with 500 custom resources need about 1,700.
const DEFAULT_LIMITS: Limits = Limits {
    bytes: 256 << 20,
    history_bytes: 256 << 20,
    keys: 100_000,
    leases: 10_000,
    for_host: [2_000, 5_000, 8 << 20],
};

/// Applies a change, and returns the response body.
pub fn change<T: Tables>(
    tables: &mut T,
    state: State,
    change: &TenantChange<'_>,
) -> Result<Vec<u8>, Rejection> {
    let existing = owners::named(tables, change.name).ok_or_else(Rejection::tenant_not_found);
    let mut body = Vec::new();
    match change.action {
        Action::Unknown => return Err(Rejection::unknown_request()),
        Action::Create | Action::SetLimits if existing.as_ref().is_ok_and(|it| it.is_deleting) => {
            return Err(Rejection::tenant_deleting());
        }
        Action::Create if existing.is_ok() => return Err(Rejection::tenant_exists()),
        Action::Create => create(tables, state, change)?,
        Action::SetLimits => {
            let mut tenant = existing?;
            tenant.limits.merge(change.limits).map_err(|_| Rejection::malformed())?;
            tenant.lowest_bytes = tenant.bytes;
            tenant.put(tables);
            auth::announce_change(tables);
        }
        Action::BeginDeletion => {
            let mut tenant = existing?;
            tenant.is_deleting = true;
            tenant.put(tables);
        }
        Action::FinishDeletion => {
            let tenant = existing?;
            let has_keys = tables
                .last(CURRENT, &tenant.prefix, &prefix_end(&tenant.prefix), |_, _| ())
                .is_some();
            let leases = owners::leases_of(tables, &tenant.name, usize::MAX);
            if has_keys || leases.iter().any(|id| lease_exists(tables, *id)) {
                return Err(Rejection::tenant_not_empty());
            }
            if auth::role_row(tables, &tenant.name).is_some() {
                auth::change(tables, state, &AuthChange::DeleteRole(&tenant.name))?;
            }
            predecessors::note_deletion(tables, state, &tenant.prefix);
            remove(tables, &tenant, &leases);
        }
        Action::Release => {
            let tenant = existing?;
            let leases = owners::leases_of(tables, &tenant.name, STEP_LEASES);
            if leases.len() < STEP_LEASES {
                predecessors::note_deletion(tables, state, &tenant.prefix);
                remove(tables, &tenant, &leases);
            } else {
                leases.iter().for_each(|id| owners::disown(tables, *id));
                wire::put_bool(&mut body, 2, true);
            }
        }
    }
    Ok(body)
}

fn create<T: Tables>(
    tables: &mut T,
    state: State,
    change: &TenantChange<'_>,
) -> Result<(), Rejection> {
    let name = change.name;
    let prefix = match change.prefix {
        [] => format!("/{name}/").into_bytes(),
        given => given.to_vec(),
    };
    let mut limits = DEFAULT_LIMITS;
    limits.merge(change.limits).map_err(|_| Rejection::malformed())?;
    let is_first = check_new(tables, state, name, &prefix)?;

    // These checks have ruled out that a change of the role is rejected after the first write.
    if auth::role_row(tables, name).is_none() {
        auth::change(tables, state, &AuthChange::AddRole(name))?;
    }
    let end = prefix_end(&prefix);
    let own_keys = Permission { kind: READ_WRITE, key: &prefix, range_end: &end };
    let compaction = Permission { kind: Access::Read as i32, key: COMPACTION_KEY, range_end: &[] };
    for wanted in [own_keys, compaction] {
        let row = auth::role_row(tables, name).unwrap_or_default();
        let allows =
            |it: &Permission<'_>| *it == wanted || *it == Permission { kind: READ_WRITE, ..wanted };
        if !Role::expect(&row).permissions.iter().any(allows) {
            let permission = Some(wanted);
            auth::change(tables, state, &AuthChange::GrantPermission { role: name, permission })?;
        }
    }
    let mut tenant = Tenant::new(name, prefix, limits);
    tenant.id = auth::revision(tables);
    tenant.first_revision = predecessors::first_revision(tables, state, &tenant.prefix);
    owners::add_name(tables, &tenant);
    recount::count_keys(tables, tenant);
    if is_first {
        recount::set_checked(tables);
    }
    auth::announce_change(tables);
    Ok(())
}

/// Checks that a tenant can be created. Returns whether it is the first.
fn check_new<T: Tables>(
    tables: &T,
    state: State,
    name: &str,
    prefix: &[u8],
) -> Result<bool, Rejection> {
    if !state.auth_enabled {
        return Err(Rejection::tenants_need_auth());
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len())
        || !name.bytes().all(is_allowed)
        || name == auth::ROOT
    {
        return Err(Rejection::tenant_name());
    }
    if prefix.len() > PREFIX_BYTES_MAX || prefix_end(prefix).is_empty() {
        return Err(Rejection::tenant_prefix());
    }
    let others = Tenant::all(tables);
    if others.iter().any(|it| it.prefix.starts_with(prefix) || prefix.starts_with(&it.prefix)) {
        return Err(Rejection::tenant_overlaps());
    }
    if others.len() >= TENANTS_MAX {
        return Err(Rejection::too_many_tenants());
    }
    let mut is_shared = false;
    auth::visit_users(tables, &mut |user| {
        is_shared |= user.has_role(name) && others.iter().any(|other| user.has_role(&other.name));
    });
    if is_shared { Err(Rejection::second_tenant()) } else { Ok(others.is_empty()) }
}

/// `leases` are all that it still owns.
fn remove<T: Tables>(tables: &mut T, tenant: &Tenant, leases: &[i64]) {
    leases.iter().for_each(|id| owners::disown(tables, *id));
    owners::remove_name(tables, tenant);
    tenant.delete(tables);
    recount::forget_if_unused(tables);
    auth::announce_change(tables);
}

/// Applies a change of the auth store, including its effects on tenants.
pub fn change_auth<T: Tables>(
    tables: &mut T,
    state: State,
    change: &AuthChange<'_>,
) -> Result<State, Rejection> {
    if let AuthChange::GrantRole { user, role } = change
        && owners::named(tables, role).is_some()
        && let Some(row) = auth::user_row(tables, user)
        && User::expect(&row)
            .roles
            .iter()
            .any(|it| it != role && owners::named(tables, it).is_some())
    {
        return Err(Rejection::second_tenant());
    }
    let after = auth::change(tables, state, change)?;
    if after.auth_enabled && !state.auth_enabled {
        recount::request(tables);
    }
    Ok(after)
}

/// Returns the body of an instar.v1.ListTenantsResponse.
pub fn list<T: Tables>(
    tables: &T,
    state: &State,
    query: &NameQuery<'_>,
) -> Result<Vec<u8>, Rejection> {
    let tenants = match query.name {
        "" => Tenant::all(tables),
        name => vec![owners::named(tables, name).ok_or_else(Rejection::tenant_not_found)?],
    };
    let describe = |it: &Tenant| it.describe(it.history_bytes(state.compacted));
    let mut messages = Vec::from_iter(tenants.iter().map(describe));
    if state.auth_enabled && recount::is_requested(tables) {
        messages.iter_mut().for_each(|message| wire::put_bool(message, 5, true));
    }
    if query.has_details {
        auth::visit_users(tables, &mut |user| {
            if let Some(at) = tenants.iter().position(|tenant| user.has_role(&tenant.name))
                && !user.is_root()
            {
                wire::put_message(&mut messages[at], 7, user.name.as_bytes());
            }
        });
    }
    let mut body = Vec::new();
    for message in messages {
        wire::put_message(&mut body, 2, &message);
    }
    if !query.name.is_empty() {
        for id in owners::leases_of(tables, query.name, STEP_LEASES) {
            wire::put_int64(&mut body, 3, id);
        }
    }
    wire::put_bool(&mut body, 4, state.auth_enabled);
    wire::put_int64(&mut body, 5, state.compacted.max(0));
    Ok(body)
}
