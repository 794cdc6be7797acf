//! Rejects the writes and lease grants that would take a tenant over one of its limits.
//!
//! The limits on bytes, keys and history never reject a request that has no put itself, even if
//! modules add puts to it, or a request from a user with the root role. Updates may exceed the
//! limits on bytes and history by a tenth, because Kubernetes updates an object in order to delete
//! it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::auth::permission;
use crate::module_writes::ModuleWrites;
use crate::mvcc::index::{self, Entry};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::KEY_LENGTH;
use crate::mvcc::state::State;
use crate::mvcc::usage::{Tenant, row_bytes};
use crate::mvcc::{listing, txn};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::tenant::owners;
use crate::wire::auth::Caller;
use crate::wire::request::{Op, Put, Request};

/// The most that a row adds to its key and value.
const ROW_OVERHEAD_MAX: u64 = 80;
/// The deleted keys that make room for the puts of the same request. Looking at more would let a request
/// that is rejected anyway delay everybody.
const CREDITED_KEYS: u32 = 5_000;
/// The puts that `exceeded_by` looks at. It runs on a thread that serves other clients.
const EXPLAINED_PUTS: usize = 256;

/// Rejects a command that would exceed a limit, counting the writes that modules have added to it.
pub fn check<T: Tables>(
    tables: &T,
    state: &State,
    caller: &Caller<'_>,
    request: &Request<'_>,
    module_writes: &ModuleWrites<'_>,
) -> Result<(), Rejection> {
    if let Request::LeaseGrant(_) = request {
        return match owners::of_user(tables, permission::user_of(caller)) {
            // If a tenant could make a module's grant fail, it could make `react` lose its keys.
            Some(_) if caller.internal => Ok(()),
            Some(tenant) if tenant.is_deleting => Err(Rejection::tenant_deleting()),
            Some(tenant) if tenant.leases >= tenant.limits.leases => Err(Rejection::no_space()),
            _ => Ok(()),
        };
    }
    let added = module_writes.operations().iter();
    let near = near_limits(tables, state, puts(request).chain(added.clone().filter_map(as_put)));
    if near.is_empty() || permission::check_root(tables, caller).is_ok() {
        return Ok(());
    }
    let mut operations = match request {
        Request::Put(put) => vec![Op::Put(*put)],
        Request::Txn(txns) => txn::operations(tables, state, txns)?.into_iter().copied().collect(),
        _ => Vec::new(),
    };
    if !operations.iter().any(|op| as_put(op).is_some()) {
        return Ok(());
    }
    operations.extend(added);
    for tenant in near {
        let sizes = sizes(tables, state, &tenant.prefix, &operations);
        if sizes.values().all(|size| size.after == 0) {
            continue;
        }
        if tenant.is_deleting {
            return Err(Rejection::tenant_deleting());
        }
        if exceeded(state, &tenant, &sizes).is_some() {
            return Err(Rejection::no_space());
        }
    }
    Ok(())
}

/// Names the limit that a rejected request has probably reached, because the rejection has etcd's
/// text, which does not say. It counts the puts of all branches. For a lease grant it always
/// returns `leases`.
pub fn exceeded_by<T: Tables>(
    tables: &T,
    state: &State,
    request: &Request<'_>,
) -> Option<&'static str> {
    if let Request::LeaseGrant(_) = request {
        return Some("leases");
    }
    let puts = || puts(request).take(EXPLAINED_PUTS);
    let operations = Vec::from_iter(puts().copied().map(Op::Put));
    near_limits(tables, state, puts()).iter().find_map(|tenant| {
        exceeded(state, tenant, &sizes(tables, state, &tenant.prefix, &operations))
    })
}

fn as_put<'o, 'r>(op: &'o Op<'r>) -> Option<&'o Put<'r>> {
    if let Op::Put(put) = op { Some(put) } else { None }
}

/// The puts of all branches.
pub fn puts<'o, 'r>(request: &'o Request<'r>) -> impl Iterator<Item = &'o Put<'r>> {
    let (alone, txns) = match request {
        Request::Put(put) => (Some(put), None),
        Request::Txn(txns) => (None, Some(txns)),
        _ => (None, None),
    };
    alone.into_iter().chain(txns.into_iter().flat_map(|it| it.operations().filter_map(as_put)))
}

/// The tenants that lack the room to take all these puts as new keys. Most requests have none, and need no
/// closer look.
fn near_limits<'o, 'r: 'o, T: Tables>(
    tables: &T,
    state: &State,
    puts: impl Iterator<Item = &'o Put<'r>>,
) -> Vec<Tenant> {
    let mut growth = Vec::<(Tenant, u64, u64)>::new();
    let mut keeps_values = false;
    for put in puts {
        keeps_values |= put.ignore_value;
        let bytes = (put.key.len() + put.value.len()) as u64 + ROW_OVERHEAD_MAX;
        match growth.iter_mut().find(|(tenant, ..)| put.key.starts_with(&tenant.prefix)) {
            Some((_, all_bytes, keys)) => (*all_bytes, *keys) = (*all_bytes + bytes, *keys + 1),
            None => growth.extend(Tenant::of_key(tables, put.key).map(|it| (it, bytes, 1))),
        }
    }
    let is_near = |(tenant, bytes, keys): &(Tenant, u64, u64)| {
        tenant.is_deleting
            || keeps_values
            || tenant.bytes + bytes > tenant.limits.bytes
            || tenant.keys + keys > tenant.limits.keys
            || tenant.history_bytes(state.compacted) + bytes >= tenant.limits.history_bytes
    };
    growth.into_iter().filter(is_near).map(|(tenant, ..)| tenant).collect()
}

fn exceeded(
    state: &State,
    tenant: &Tenant,
    sizes: &BTreeMap<Vec<u8>, Size>,
) -> Option<&'static str> {
    let sums = |measure: fn(u64) -> u64| {
        let before: u64 = sizes.values().map(|size| measure(size.before)).sum();
        (before, sizes.values().map(|size| measure(size.after)).sum::<u64>())
    };
    let exceeds = |used: u64, limit: u64, (before, after): (u64, u64)| {
        after > before && used + (after - before) > limit
    };
    let with_tenth = |limit: u64| limit.saturating_add(limit / 10);
    let limits = tenant.limits;
    let (max_bytes, max_history) = if sizes.values().any(|size| size.before == 0 && size.after > 0)
    {
        (limits.bytes, limits.history_bytes)
    } else {
        (with_tenth(limits.bytes.max(tenant.lowest_bytes)), with_tenth(limits.history_bytes))
    };
    let (before, after) = sums(|bytes| bytes);
    let history = tenant.history_bytes(state.compacted);
    // What is deleted and not replaced takes no more space as history. A value that is larger than the whole
    // limit can still be replaced once per compaction.
    let replaced = if history == 0 && sizes.len() == 1 { 0 } else { before.min(after) };
    if exceeds(tenant.bytes, max_bytes, (before, after)) {
        Some("bytes")
    } else if exceeds(tenant.keys, limits.keys, sums(|bytes| u64::from(bytes > 0))) {
        Some("keys")
    } else if history >= max_history || history + replaced > with_tenth(limits.history_bytes) {
        Some("history")
    } else {
        None
    }
}

/// The size of a key's live row, or 0 if it has none.
struct Size {
    before: u64,
    after: u64,
}

/// The keys under a prefix that the operations change.
fn sizes<T: Tables>(
    tables: &T,
    state: &State,
    prefix: &[u8],
    operations: &[Op<'_>],
) -> BTreeMap<Vec<u8>, Size> {
    let mut sizes = BTreeMap::<Vec<u8>, Size>::new();
    let mut credit = CREDITED_KEYS;
    for operation in operations {
        match operation {
            Op::Put(put) if put.key.starts_with(prefix) => {
                let old = index::newest(tables, put.key);
                let before = old.map_or(0, |old| row_bytes(tables, old.row_key()));
                let after = if put.ignore_value { before } else { put_bytes(state, put, old) };
                sizes.insert(put.key.to_vec(), Size { before, after });
            }
            Op::DeleteRange(delete) if credit > 0 => {
                let span = delete.span();
                let _ =
                    listing::visit(tables, state, span, state.end(), credit, &mut |key, old| {
                        if key.starts_with(prefix) {
                            let before = row_bytes(tables, old.row_key());
                            sizes.insert(key.to_vec(), Size { before, after: 0 });
                        }
                        credit -= 1;
                        if credit > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                    });
            }
            _ => {}
        }
    }
    sizes
}

fn put_bytes(state: &State, put: &Put<'_>, old: Option<Entry>) -> u64 {
    let mod_revision = state.revision + 1;
    let kv = KeyValue {
        key: put.key,
        create_revision: old.map_or(mod_revision, |old| old.create_revision()),
        mod_revision,
        version: old.map_or(1, |old| old.version() + 1),
        value: put.value,
        lease: old.filter(|_| put.ignore_lease).map_or(put.lease, |old| old.lease()),
    };
    (KEY_LENGTH + kv.encoded_len()) as u64
}
