//! Restricts the leases that a module may use to those that its caller may use.
//!
//! The state machine checks that permission, as it does for a keep-alive. It is also told which
//! keys a module attaches, and for which user, so that those keys do not cost the lease's holder
//! the permission to use it (`guest-kv/src/mvcc/holders.rs`).
//!
//! A timer and the end of a lease have no caller, so a module may use any lease then.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{QueryError, StateReader};
use prost::Message;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::module_leases::Lease;
use proto::instar::kv::{Identity, ModuleLeases};

use super::active::ActiveModule;
use super::entry::{EntryContext, Stop};
use super::kv_access::{self, KeyWrites};
use super::reader::ReadMode;
use crate::command::PERMISSION_DENIED;

/// The hook that has written the keys.
#[derive(Clone, Copy)]
pub(super) enum Writer<'a> {
    CallOrTimer,
    /// A reaction may also use a lease to which one of the module's keys is already attached, unless the lease is
    /// another tenant's. Otherwise a module could not react to one worker's write by assigning shards to others.
    Reaction(&'a ActiveModule),
}

/// The user whose permissions limit the leases.
fn caller(entry: &EntryContext<'_, '_>) -> Result<Option<Identity>, Stop> {
    if entry.rules().guards_leases && !entry.ends_leases && entry.checks_permissions()? {
        return Ok(entry.origin.identity());
    }
    Ok(None)
}

/// Grants a lease, which the caller then holds.
pub(super) fn grant(entry: &mut EntryContext<'_, '_>, id: i64, ttl_s: u32) -> Result<(), Stop> {
    let request = kv_access::lease_grant(id, ttl_s, caller(entry)?);
    entry.run_machine(request).map(drop)
}

/// Rejects the revocation of a lease that the caller could not revoke.
pub(super) fn check_revoked(entry: &EntryContext<'_, '_>, revoked: &[i64]) -> Result<(), Stop> {
    if revoked.is_empty() {
        return Ok(());
    }
    let Some(caller) = caller(entry)? else { return Ok(()) };
    let reader = entry.reader(ReadMode::Before(None))?;
    Ok(revoked.iter().try_for_each(|id| reader.check_right(&caller, Right::RenewLease(*id)))?)
}

/// Checks the leases to which `keys` are about to be attached. Returns the fields to append to the
/// request that writes them.
pub(super) fn attach(
    entry: &EntryContext<'_, '_>,
    keys: &KeyWrites,
    writer: Writer<'_>,
) -> Result<Vec<u8>, Stop> {
    let leased = keys.iter().filter_map(|(key, put)| Some((key, put.as_ref()?.1)));
    let mut leased = leased.filter(|(_, id)| *id != 0).peekable();
    if !entry.rules().guards_leases || leased.peek().is_none() {
        return Ok(Vec::new());
    }
    let mut reader = entry.reader(ReadMode::Before(None))?;
    let mut by_lease = BTreeMap::<i64, Vec<Bytes>>::new();
    for (key, id) in leased {
        // A key that keeps its lease needs no permission check, as in a client's put.
        if reader.lease_of(key)? != id {
            by_lease.entry(id).or_default().push(key.clone());
        }
    }
    let caller = caller(entry)?;
    let mut leases = Vec::new();
    for (id, keys) in by_lease {
        let mut holder = String::new();
        if let Some(caller) = &caller {
            match (reader.check_right(caller, Right::RenewLease(id)), writer) {
                (Ok(()), _) => holder.clone_from(&caller.user),
                (Err(QueryError::Rejected(denied)), Writer::Reaction(module))
                    if denied.code == PERMISSION_DENIED =>
                {
                    let attached = reader.lease_keys(id, None)?.unwrap_or_default();
                    if !attached.iter().any(|key| module.covers(key)) {
                        return Err(denied.into());
                    }
                }
                (Err(error), _) => return Err(error.into()),
            }
        }
        leases.push(Lease { id, keys, holder });
    }
    Ok(ModuleLeases { leases }.encode_to_vec())
}
