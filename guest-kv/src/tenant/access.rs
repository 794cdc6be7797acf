//! Access checks that isolate tenants, in addition to etcd's permission checks. They run only while
//! authentication is on, and reject nothing in a cluster without tenants.

use crate::auth::{self, User, permission};
use crate::mvcc::usage;
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::tenant::limits::puts;
use crate::tenant::owners;
use crate::wire::auth::{AuthCheck, Caller};
use crate::wire::request::{Op, Request};

pub fn check<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    check_known(tables, caller, request)?;
    check_leases(tables, caller, request)?;
    check_revisions(tables, caller, request)
}

/// In etcd, leases need no permission. A deleted tenant's user would have them without a limit.
fn check_known<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    let is_for_leases = matches!(
        request,
        Request::LeaseGrant(_)
            | Request::LeaseRevoke(_)
            | Request::LeaseTimeToLive(_)
            | Request::LeaseLeases
            | Request::AuthCheck(AuthCheck::RenewLease(_))
    );
    if !is_for_leases || caller.internal || !usage::has_tenants(tables) {
        return Ok(());
    }
    match auth::user_row(tables, permission::user_of(caller)) {
        Some(row) if !User::expect(&row).roles.is_empty() => Ok(()),
        _ => Err(Rejection::permission_denied()),
    }
}

/// Rejects a request that names the lease of another tenant, as if there were no such lease.
fn check_leases<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    let mut ids = match request {
        Request::LeaseRevoke(id) | Request::AuthCheck(AuthCheck::RenewLease(id)) => vec![*id],
        Request::LeaseTimeToLive(request) => vec![request.id],
        _ => puts(request).map(|put| put.lease).filter(|id| *id != 0).collect(),
    };
    ids.dedup();
    let mut names = ids.into_iter().filter_map(|id| owners::of_lease(tables, id)).peekable();
    if names.peek().is_some()
        && let Some(own) = owners::of_user(tables, permission::user_of(caller))
        && names.any(|name| name != own.name)
    {
        return Err(Rejection::lease_not_found());
    }
    Ok(())
}

/// Rejects a read from before the tenant's first revision, as if that were compacted. It checks all branches,
/// as a permission check does.
fn check_revisions<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    let chosen = |operation: &Op<'_>| match operation {
        Op::Range(range) if range.revision > 0 => Some(range.revision),
        _ => None,
    };
    let oldest = match request {
        Request::Range(range) => chosen(&Op::Range(*range)),
        Request::RangeStream(step) => chosen(&Op::Range(step.range)),
        Request::Txn(txns) => txns.operations().filter_map(chosen).min(),
        _ => None,
    };
    if let Some(oldest) = oldest
        && !caller.internal
        && let Some(tenant) = owners::of_user(tables, permission::user_of(caller))
        && oldest < tenant.first_revision
    {
        return Err(Rejection::compacted());
    }
    Ok(())
}
