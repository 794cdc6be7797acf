//! Stateless request validation and routing.
//!
//! The checks match etcd's and run in the same order (server/etcdserver/api/v3rpc/key.go).

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::Bound;

use rustc_hash::FxBuildHasher;

use crate::auth::NAME_BYTES_MAX;
use crate::mvcc::{txn, write_cost};
use crate::rejection::Rejection;
use crate::wire::auth::{AuthChange, AuthCheck, AuthQuery};
use crate::wire::lease::LeaseGrant;
use crate::wire::request::{AlarmAction, DeleteRange, Op, Put, Range, Request, Txns};

/// The maximum lease TTL, in seconds.
const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// How the host must serve a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Propose it to the Raft log.
    Write,
    /// Linearizable read: call `query` once the member has caught up with the cluster.
    Read,
    /// Serializable read: call `query` on the member's local state.
    LocalRead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    pub route: Route,
    /// Whether a query may touch many rows, or a write may cost much more than its size says.
    pub heavy: bool,
}

/// Rejects a request that is invalid in every state. `operations` limits the length of each list in
/// a transaction. A nested transaction may use only the part of that limit that its parents have
/// left unused.
pub fn check(request: &Request<'_>, operations: u32) -> Result<(), Rejection> {
    match request {
        Request::Range(range) => check_range(range),
        Request::RangeStream(step) => check_range_stream(&step.range),
        Request::Put(put) => check_put(put),
        Request::DeleteRange(delete) => check_delete_range(delete),
        Request::Txn(txns) => {
            check_txn(txns, Txns::ROOT, i64::from(operations))?;
            let txn = txns.get(Txns::ROOT);
            // Deletes may overlap each other, and sorting very many would use up the fuel of `admit`.
            let may_put = |op: &Op<'_>| matches!(op, Op::Put(_) | Op::Txn(_));
            for branch in [&txn.success, &txn.failure] {
                if branch.iter().any(may_put) {
                    check_overlaps(txns, branch)?;
                }
            }
            Ok(())
        }
        Request::LeaseGrant(grant) => check_lease_grant(grant),
        Request::AuthChange(change) => check_auth_change(change),
        Request::Unknown => Err(Rejection::unknown_request()),
        Request::Compaction(_)
        | Request::CompactionStep(_)
        | Request::HashKv(_)
        | Request::Hash
        | Request::LeaseRevoke(_)
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpiry(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseLeases
        | Request::Alarm(_)
        | Request::WatchStep(_)
        | Request::AuthQuery(_)
        | Request::AuthCheck(_)
        | Request::MaintenanceStep
        | Request::TenantChange(_)
        | Request::TenantQuery(_)
        | Request::EstimateWrite(_)
        | Request::AuthUser(_) => Ok(()),
    }
}

/// Routes a request that has passed `check`.
pub fn admission(request: &Request<'_>) -> Admission {
    let read = |serializable| if serializable { Route::LocalRead } else { Route::Read };
    let (route, heavy) = match request {
        Request::Range(range) => (read(range.serializable), !range.range_end.is_empty()),
        // Later steps read at a revision that this member has already served.
        Request::RangeStream(step) => {
            (read(step.range.serializable || step.pinned_revision != 0), true)
        }
        Request::Txn(txns) if txn::is_read_only(txns) => {
            (read(txn::is_serializable(txns)), txn::is_heavy(txns))
        }
        Request::HashKv(_) | Request::Hash | Request::WatchStep(_) => (Route::LocalRead, true),
        // The host has already asked the leader about the lease.
        Request::LeaseTimeToLive(ttl) => (Route::LocalRead, ttl.keys),
        Request::LeaseLeases => (Route::LocalRead, true),
        Request::Alarm(alarm) if alarm.action == AlarmAction::Get => (Route::Read, false),
        Request::AuthQuery(query) => {
            (Route::Read, matches!(query, AuthQuery::Users | AuthQuery::Roles))
        }
        // The member that received the request has already authenticated the caller.
        Request::AuthCheck(check) => (Route::LocalRead, matches!(check, AuthCheck::RenewLease(_))),
        Request::AuthUser(_) | Request::EstimateWrite(_) => (Route::LocalRead, false),
        Request::TenantQuery(_) => (Route::Read, true),
        Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compaction(_)
        | Request::CompactionStep(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpiry(_)
        | Request::Alarm(_)
        | Request::AuthChange(_)
        | Request::MaintenanceStep
        | Request::TenantChange(_)
        | Request::Unknown => (Route::Write, write_cost::depends_on_rows(request)),
    };
    Admission { route, heavy }
}

fn check_range(range: &Range<'_>) -> Result<(), Rejection> {
    if range.key.is_empty() {
        return Err(Rejection::empty_key());
    }
    let orders = 0..=2;
    let targets = 0..=4;
    if !orders.contains(&range.sort_order) || !targets.contains(&range.sort_target) {
        return Err(Rejection::invalid_sort_option());
    }
    Ok(())
}

fn check_range_stream(range: &Range<'_>) -> Result<(), Rejection> {
    check_range(range)?;
    if !range.has_default_order() {
        return Err(Rejection::stream_sort());
    }
    if range.has_revision_filters() {
        return Err(Rejection::stream_filter());
    }
    Ok(())
}

fn check_put(put: &Put<'_>) -> Result<(), Rejection> {
    if put.key.is_empty() {
        return Err(Rejection::empty_key());
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(Rejection::value_provided());
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Rejection::lease_provided());
    }
    Ok(())
}

/// The host enforces the minimum TTL, because it depends on the election timeout.
fn check_lease_grant(grant: &LeaseGrant) -> Result<(), Rejection> {
    if grant.ttl > LEASE_TTL_MAX { Err(Rejection::lease_ttl_too_large()) } else { Ok(()) }
}

/// Only Instar's own checks. etcd's checks must follow the permission check, so they are in `auth`.
fn check_auth_change(change: &AuthChange<'_>) -> Result<(), Rejection> {
    match change {
        AuthChange::AddUser { password, .. } | AuthChange::ChangePassword { password, .. }
            if password.is_plain =>
        {
            Err(Rejection::plain_password())
        }
        AuthChange::AddUser { name, .. } | AuthChange::AddRole(name)
            if name.len() > NAME_BYTES_MAX =>
        {
            Err(Rejection::name_too_long())
        }
        _ => Ok(()),
    }
}

fn check_delete_range(delete: &DeleteRange<'_>) -> Result<(), Rejection> {
    if delete.key.is_empty() { Err(Rejection::empty_key()) } else { Ok(()) }
}

fn check_txn(txns: &Txns<'_>, position: usize, operations: i64) -> Result<(), Rejection> {
    let txn = txns.get(position);
    let longest = txn.compares.len().max(txn.success.len()).max(txn.failure.len()) as i64;
    if longest > operations {
        return Err(Rejection::too_many_ops());
    }
    if txn.compares.iter().any(|compare| compare.key.is_empty()) {
        return Err(Rejection::empty_key());
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => check_range(range)?,
            Op::Put(put) => check_put(put)?,
            Op::DeleteRange(delete) => check_delete_range(delete)?,
            Op::Txn(position) => check_txn(txns, *position, operations - longest)?,
            Op::TooDeep => return Err(Rejection::too_many_ops()),
            Op::Empty => return Err(Rejection::key_not_found()),
        }
    }
    Ok(())
}

/// A key that is ordered by its hash first. Wasm compares keys byte by byte, which is slow if they share a long
/// prefix. No result depends on this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HashedKey<'a> {
    hash: u64,
    key: &'a [u8],
}

/// The keys that a list of operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<HashedKey<'a>>,
    deletes: Intervals<'a>,
}

/// Rejects a list of operations that puts a key twice, or both puts and deletes it. The two
/// branches of a transaction may write the same keys, because only one of them runs.
///
/// As in etcd, deletes in an earlier nested transaction conflict with puts in a later one, but not
/// vice versa.
fn check_overlaps<'a>(txns: &Txns<'a>, ops: &[Op<'a>]) -> Result<Writes<'a>, Rejection> {
    let mut writes = Writes::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op {
            writes.deletes.insert(delete);
        }
    }
    for op in ops {
        if let Op::Txn(position) = op {
            let txn = txns.get(*position);
            let then = check_overlaps(txns, &txn.success)?;
            let otherwise = check_overlaps(txns, &txn.failure)?;
            writes.add_branches(then, otherwise)?;
        }
    }
    for op in ops {
        if let Op::Put(put) = op {
            writes.add_put(HashedKey { hash: FxBuildHasher.hash_one(put.key), key: put.key })?;
        }
    }
    Ok(writes)
}

impl<'a> Writes<'a> {
    fn add_put(&mut self, put: HashedKey<'a>) -> Result<(), Rejection> {
        if self.deletes.contains(put.key) || !self.puts.insert(put) {
            return Err(Rejection::duplicate_key());
        }
        Ok(())
    }

    #[inline(never)]
    fn add_branches(&mut self, then: Writes<'a>, otherwise: Writes<'a>) -> Result<(), Rejection> {
        for key in &then.puts {
            self.add_put(*key)?;
        }
        for key in otherwise.puts {
            if !then.puts.contains(&key) {
                self.add_put(key)?;
            }
        }
        self.deletes.add(then.deletes);
        self.deletes.add(otherwise.deletes);
        Ok(())
    }
}

/// The upper bound of a key interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End<'a> {
    /// An exclusive bound.
    Before(&'a [u8]),
    /// An inclusive bound, from a single-key delete.
    At(&'a [u8]),
}

impl<'a> End<'a> {
    /// Whether `key` is within the bound.
    fn covers(self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < end,
            End::At(last) => key <= last,
        }
    }

    /// The exclusive bound, as two slices to concatenate.
    fn limit(self) -> (&'a [u8], &'static [u8]) {
        match self {
            End::Before(end) => (end, &[]),
            End::At(last) => (last, &[0]),
        }
    }

    fn max(self, other: Self) -> Self {
        let bytes = |end: Self| {
            let (key, zero) = end.limit();
            key.iter().chain(zero)
        };
        if bytes(self).ge(bytes(other)) { self } else { other }
    }
}

/// A set of keys, stored as disjoint intervals: begin -> end.
#[derive(Debug, Default)]
struct Intervals<'a>(BTreeMap<&'a [u8], End<'a>>);

impl<'a> Intervals<'a> {
    /// As in etcd, a `range_end` of one zero byte is taken literally here, which gives an empty
    /// interval.
    fn insert(&mut self, delete: &DeleteRange<'a>) {
        let end = match delete.range_end {
            [] => End::At(delete.key),
            end => End::Before(end),
        };
        self.insert_interval(delete.key, end);
    }

    fn insert_interval(&mut self, mut begin: &'a [u8], mut end: End<'a>) {
        if !end.covers(begin) {
            return;
        }
        if let Some((before, before_end)) = self.last_at_or_before(begin)
            && before_end.covers(begin)
        {
            begin = before;
            end = end.max(before_end);
        }
        while let Some((after, after_end)) = self.first_at_or_after(begin)
            && end.covers(after)
        {
            end = end.max(after_end);
            self.0.remove(after);
        }
        self.0.insert(begin, end);
    }

    fn add(&mut self, mut other: Intervals<'a>) {
        if other.0.len() > self.0.len() {
            std::mem::swap(self, &mut other);
        }
        for (begin, end) in other.0 {
            self.insert_interval(begin, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.last_at_or_before(key).is_some_and(|(_, end)| end.covers(key))
    }

    fn last_at_or_before(&self, key: &[u8]) -> Option<(&'a [u8], End<'a>)> {
        let range = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        range.map(|(begin, end)| (*begin, *end)).next_back()
    }

    fn first_at_or_after(&self, key: &[u8]) -> Option<(&'a [u8], End<'a>)> {
        let range = self.0.range::<[u8], _>((Bound::Included(key), Bound::Unbounded));
        range.map(|(begin, end)| (*begin, *end)).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_form_union_of_inserted_ranges() {
        let keys: Vec<&[u8]> = vec![b"a", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"d"];
        let mut deletes = Vec::new();
        for key in &keys {
            for range_end in [&b""[..], b"\0", b"a\0", b"b", b"c", b"d"] {
                deletes.push(DeleteRange { key, range_end, prev_kv: false });
            }
        }
        let covers = |delete: &DeleteRange<'_>, key: &[u8]| match delete.range_end {
            [] => key == delete.key,
            end => delete.key <= key && key < end,
        };
        for a in &deletes {
            for b in &deletes {
                for c in deletes.iter().step_by(5) {
                    let (mut left, mut right) = (Intervals::default(), Intervals::default());
                    left.insert(a);
                    right.insert(b);
                    right.insert(c);
                    left.add(right);
                    for key in &keys {
                        let expected = [a, b, c].iter().any(|delete| covers(delete, key));
                        assert_eq!(left.contains(key), expected, "{a:?} {b:?} {c:?} {key:?}");
                    }
                }
            }
        }
    }
}
