//! Permission checks (server/etcdserver/apply/auth.go, server/auth/range_perm_cache.go, and the
//! checks in etcd's API layer). They run only while authentication is enabled.
//!
//! There are two stages, because etcd checks alarms between them: `check_caller` checks the
//! caller's identity and role, and `check_keys` checks key permissions. The order in which keys are
//! checked does not matter, because every denied key gives the same error. One exception: a user
//! with the root role may renew and revoke leases with an outdated auth revision.
//!
//! An empty range requires the same permission as its start key. etcd rejects some ranges that end
//! before they start, depending on how its permission tree happens to be balanced.

use std::ops::ControlFlow;

use crate::auth::{self, Role, User};
use crate::mvcc::attachments;
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::{AuthCheck, AuthQuery, Caller, Permission};
use crate::wire::request::{AlarmAction, DeleteRange, Op, Put, Request, Span, Txns};

const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

/// Rejects a request that needs an authenticated user or the root role, if the caller lacks it.
pub fn check_caller<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    if caller.internal {
        return Ok(());
    }
    match request {
        Request::Compaction(_)
        | Request::HashKv(_)
        | Request::Hash
        | Request::AuthChange(_)
        | Request::AuthQuery(AuthQuery::Users | AuthQuery::Roles)
        | Request::AuthCheck(AuthCheck::Admin) => check_root(tables, caller),
        Request::Alarm(alarm) if alarm.action != AlarmAction::Get => check_root(tables, caller),
        Request::AuthQuery(AuthQuery::User(name)) => match user_of(caller) {
            user if user == *name => Ok(()),
            _ => check_root(tables, caller),
        },
        Request::AuthQuery(AuthQuery::Role(name)) => {
            let row = auth::user_row(tables, user_of(caller));
            if row.is_some_and(|row| User::expect(&row).has_role(name)) {
                Ok(())
            } else {
                check_root(tables, caller)
            }
        }
        Request::Alarm(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseLeases
        | Request::AuthCheck(AuthCheck::Authenticated | AuthCheck::RenewLease(_)) => {
            caller.identity.map(|_| ()).ok_or_else(Rejection::user_empty)
        }
        Request::Range(_)
        | Request::RangeStream(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::AuthCheck(AuthCheck::Read(_))
        | Request::AuthQuery(AuthQuery::Status) => Ok(()),
        // Only the host can issue these.
        Request::CompactionStep(_)
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpiry(_)
        | Request::WatchStep(_)
        | Request::AuthUser(_)
        | Request::Unknown => Ok(()),
    }
}

/// Rejects a request if the caller lacks permission for any of its keys.
pub fn check_keys<T: Tables>(
    tables: &T,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<(), Rejection> {
    if caller.internal {
        return Ok(());
    }
    let mut keys = KeyChecker { tables, caller, grants: None };
    match request {
        Request::Range(range) => keys.read(range.span()),
        Request::RangeStream(step) => keys.read(step.range.span()),
        Request::AuthCheck(AuthCheck::Read(span)) => keys.read(*span),
        Request::Put(put) => keys.put(put),
        Request::DeleteRange(delete) => keys.delete_range(delete),
        Request::Txn(txns) => keys.txn(txns),
        Request::LeaseRevoke(id) | Request::AuthCheck(AuthCheck::RenewLease(id)) => {
            keys.write_lease(*id)
        }
        Request::LeaseTimeToLive(ttl) if ttl.keys => keys.read_leases(Some(ttl.id)),
        Request::LeaseLeases => keys.read_leases(None),
        _ => Ok(()),
    }
}

/// Requires the root role. The auth revision of the caller's identity is not checked.
fn check_root<T: Tables>(tables: &T, caller: &Caller<'_>) -> Result<(), Rejection> {
    let name = user_of(caller);
    if name.is_empty() {
        return Err(Rejection::user_empty());
    }
    let row = auth::user_row(tables, name).ok_or_else(Rejection::user_not_found)?;
    if User::expect(&row).is_root() { Ok(()) } else { Err(Rejection::permission_denied()) }
}

fn user_of<'a>(caller: &Caller<'a>) -> &'a str {
    caller.identity.map_or("", |identity| identity.user)
}

/// Checks the keys of one request.
struct KeyChecker<'s, T> {
    tables: &'s T,
    caller: &'s Caller<'s>,
    /// Loaded lazily, because a request may have no keys.
    grants: Option<Result<Grants, Rejection>>,
}

impl<T: Tables> KeyChecker<'_, T> {
    fn read(&mut self, span: Span<'_>) -> Result<(), Rejection> {
        self.check(span, |grants| &grants.read)
    }

    fn write(&mut self, span: Span<'_>) -> Result<(), Rejection> {
        self.check(span, |grants| &grants.write)
    }

    fn check(
        &mut self,
        span: Span<'_>,
        intervals: fn(&Grants) -> &Intervals,
    ) -> Result<(), Rejection> {
        match self.grants.get_or_insert_with(|| Grants::of(self.tables, self.caller)) {
            Ok(grants) if grants.is_root || intervals(grants).cover(span) => Ok(()),
            Ok(_) => Err(Rejection::permission_denied()),
            Err(rejection) => Err(rejection.clone()),
        }
    }

    /// Attaching a key to a lease requires permission to revoke that lease.
    fn put(&mut self, put: &Put<'_>) -> Result<(), Rejection> {
        let span = Span { key: put.key, end: None };
        self.write(span)?;
        if put.lease != 0 {
            self.write_lease(put.lease)?;
        }
        if put.prev_kv { self.read(span) } else { Ok(()) }
    }

    fn delete_range(&mut self, delete: &DeleteRange<'_>) -> Result<(), Rejection> {
        self.write(delete.span())?;
        if delete.prev_kv { self.read(delete.span()) } else { Ok(()) }
    }

    /// Both branches of every transaction must be permitted, whichever one runs.
    fn txn(&mut self, txns: &Txns<'_>) -> Result<(), Rejection> {
        for txn in txns.all() {
            for compare in &txn.compares {
                self.read(compare.span())?;
            }
            for op in txn.success.iter().chain(&txn.failure) {
                match op {
                    Op::Range(range) => self.read(range.span())?,
                    Op::Put(put) => self.put(put)?,
                    Op::DeleteRange(delete) => self.delete_range(delete)?,
                    Op::Txn(_) | Op::Empty | Op::TooDeep => {}
                }
            }
        }
        Ok(())
    }

    fn write_lease(&mut self, id: i64) -> Result<(), Rejection> {
        self.lease_keys(Some(id), Self::write)
    }

    /// Requires read permission for the keys of one lease, or of all leases.
    fn read_leases(&mut self, id: Option<i64>) -> Result<(), Rejection> {
        self.lease_keys(id, Self::read)
    }

    fn lease_keys(
        &mut self,
        id: Option<i64>,
        check: fn(&mut Self, Span<'_>) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        if check_root(self.tables, self.caller).is_ok() {
            return Ok(());
        }
        let (tables, mut result) = (self.tables, Ok(()));
        let _ = attachments::visit_attached(tables, id, &mut |key| {
            result = check(self, Span { key, end: None });
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        result
    }
}

/// The combined permissions of a user's roles.
#[derive(Debug, Default)]
struct Grants {
    is_root: bool,
    read: Intervals,
    write: Intervals,
}

impl Grants {
    fn of<T: Tables>(tables: &T, caller: &Caller<'_>) -> Result<Grants, Rejection> {
        let identity = caller.identity.filter(|identity| identity.auth_revision != 0);
        let identity = identity.ok_or_else(Rejection::user_empty)?;
        if identity.auth_revision < auth::revision(tables) {
            return Err(Rejection::old_auth_revision());
        }
        let row = auth::user_row(tables, identity.user).ok_or_else(Rejection::permission_denied)?;
        let user = User::expect(&row);
        let mut grants = Grants { is_root: user.is_root(), ..Grants::default() };
        if grants.is_root {
            return Ok(grants);
        }
        for role in &user.roles {
            let Some(row) = auth::role_row(tables, role) else { continue };
            for permission in &Role::expect(&row).permissions {
                grants.add(permission);
            }
        }
        grants.read.sort();
        grants.write.sort();
        Ok(grants)
    }

    fn add(&mut self, permission: &Permission<'_>) {
        if matches!(permission.kind, READ | READ_WRITE) {
            self.read.add(permission);
        }
        if matches!(permission.kind, WRITE | READ_WRITE) {
            self.write.add(permission);
        }
    }
}

/// Key intervals as pairs of start and exclusive end (`None` if unbounded).
#[derive(Debug, Default)]
struct Intervals(Vec<(Vec<u8>, Option<Vec<u8>>)>);

impl Intervals {
    fn add(&mut self, permission: &Permission<'_>) {
        let end = match Span::new(permission.key, permission.range_end).end {
            None => Some([permission.key, &[0]].concat()),
            Some([]) => None,
            Some(end) => Some(end.to_vec()),
        };
        // Old etcd versions accepted ranges with an empty start key, which never granted anything.
        if !permission.key.is_empty() {
            self.0.push((permission.key.to_vec(), end));
        }
    }

    fn sort(&mut self) {
        self.0.sort_unstable();
    }

    /// Whether the intervals cover every key of `span`. They must be sorted.
    fn cover(&self, span: Span<'_>) -> bool {
        // All keys of the span before `next` are covered.
        let mut next = span.key;
        for (begin, end) in &self.0 {
            if begin.as_slice() > next {
                return false;
            }
            let Some(end) = end.as_deref() else { return true };
            if end <= next {
                continue;
            }
            next = end;
            match span.end {
                None => return true,
                Some([]) => {}
                Some(last) if next >= last => return true,
                Some(_) => {}
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&[u8]; 8] = [b"\0", b"a", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"\xff"];
    const ENDS: [&[u8]; 8] = [b"", b"\0", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"\xff"];

    fn all() -> Vec<(&'static [u8], &'static [u8])> {
        KEYS.iter().flat_map(|key| ENDS.iter().map(|end| (*key, *end))).collect()
    }

    fn has(key: &[u8], range_end: &[u8], at: &[u8]) -> bool {
        match range_end {
            b"" => at == key,
            b"\0" => at >= key,
            end => at >= key && at < end,
        }
    }

    /// Tests every pair of permissions against every span. Any gap starts at one of `KEYS` or at
    /// its successor.
    #[test]
    fn span_is_covered_only_if_all_its_keys_are() {
        for one in all() {
            for other in all() {
                let mut intervals = Intervals::default();
                for (key, range_end) in [one, other] {
                    intervals.add(&Permission { kind: READ, key, range_end });
                }
                intervals.sort();
                for (key, range_end) in all() {
                    let is_covered = |at: &[u8]| has(one.0, one.1, at) || has(other.0, other.1, at);
                    let expected = is_covered(key)
                        && KEYS.iter().all(|at| {
                            let successor = [*at, b"\0"].concat();
                            [*at, &successor]
                                .iter()
                                .all(|at| !has(key, range_end, at) || is_covered(at))
                        });
                    let covered = intervals.cover(Span::new(key, range_end));
                    assert_eq!(covered, expected, "{key:?} {range_end:?} of {one:?}, {other:?}");
                }
            }
        }
    }

    #[test]
    fn empty_start_key_grants_nothing() {
        let mut intervals = Intervals::default();
        intervals.add(&Permission { kind: READ, key: b"", range_end: b"\0" });
        assert!(!intervals.cover(Span::new(b"a", b"")));
    }
}
