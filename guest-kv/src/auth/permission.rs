//! Permission checks (server/etcdserver/apply/auth.go, server/auth/range_perm_cache.go, and the
//! checks in etcd's API layer). They run only while authentication is enabled.
//!
//! There are two stages, because etcd checks alarms between them: `check_caller` checks the
//! caller's identity and role, and `check_keys` checks key permissions. The order in which keys are
//! checked does not matter, because every denied key gives the same error. One exception: a user
//! with the root role may renew and revoke leases with an outdated auth revision.
//!
//! In etcd, using a lease needs permission for every key that is attached to it. Instar skips the
//! keys that a module has attached, if the user holds the lease (`mvcc::holders`) or may write the
//! lease's other keys.
//!
//! An empty range requires the same permission as its start key. etcd rejects some ranges that end
//! before they start, depending on how its permission tree happens to be balanced.

use std::ops::ControlFlow;

use crate::auth::grants::Grants;
use crate::auth::{self, Access, User};
use crate::mvcc::{attachments, holders};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::{AuthCheck, AuthQuery, Caller};
use crate::wire::request::{AlarmAction, DeleteRange, Op, Put, Request, Span, Txns};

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
        | Request::TenantChange(_)
        | Request::TenantQuery(_)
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
        | Request::MaintenanceStep
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpiry(_)
        | Request::WatchStep(_)
        | Request::AuthUser(_)
        | Request::EstimateWrite(_)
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
    let mut keys = KeyChecker::new(tables, caller);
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
        Request::LeaseTimeToLive(ttl) if ttl.keys => keys.lease(ttl.id, Access::Read),
        Request::LeaseLeases => keys.read_all_leases(),
        _ => Ok(()),
    }
}

/// Requires the root role. The auth revision of the caller's identity is not checked.
pub fn check_root<T: Tables>(tables: &T, caller: &Caller<'_>) -> Result<(), Rejection> {
    let name = user_of(caller);
    if name.is_empty() {
        return Err(Rejection::user_empty());
    }
    let row = auth::user_row(tables, name).ok_or_else(Rejection::user_not_found)?;
    if User::expect(&row).is_root() { Ok(()) } else { Err(Rejection::permission_denied()) }
}

/// Returns a predicate that says whether the caller may read a key of the lease `id`. The request
/// must have passed [`check_keys`], which may skip the keys that modules have attached.
pub fn readable_keys<'s, T: Tables>(
    tables: &'s T,
    caller: &'s Caller<'s>,
    id: i64,
) -> impl FnMut(&[u8]) -> bool + 's {
    let are_all_readable = caller.internal
        || caller.identity.is_none()
        || !holders::has_module_keys(tables, id)
        || check_root(tables, caller).is_ok();
    let mut keys = KeyChecker::new(tables, caller);
    move |key| are_all_readable || keys.read(Span { key, end: None }).is_ok()
}

/// Records that a user holds a lease. Nothing is recorded for a user with the root role, who may
/// use every lease anyway.
pub fn add_holder<T: Tables>(tables: &mut T, id: i64, user: &str) {
    if auth::user_row(tables, user).is_some_and(|row| !User::expect(&row).is_root()) {
        holders::add_holder(tables, id, user);
    }
}

pub fn user_of<'a>(caller: &Caller<'a>) -> &'a str {
    caller.identity.map_or("", |identity| identity.user)
}

/// Checks the keys of one request.
struct KeyChecker<'s, T> {
    tables: &'s T,
    caller: &'s Caller<'s>,
    /// Loaded lazily, because a request may have no keys.
    grants: Option<Result<Grants, Rejection>>,
    /// The leases whose keys the caller may write, in ascending order.
    checked_leases: Vec<i64>,
}

impl<'s, T: Tables> KeyChecker<'s, T> {
    fn new(tables: &'s T, caller: &'s Caller<'s>) -> Self {
        KeyChecker { tables, caller, grants: None, checked_leases: Vec::new() }
    }

    fn read(&mut self, span: Span<'_>) -> Result<(), Rejection> {
        self.check(span, Access::Read).map(drop)
    }

    fn write(&mut self, span: Span<'_>) -> Result<(), Rejection> {
        self.check(span, Access::Write).map(drop)
    }

    /// Returns a key before which all keys from the span's start on are permitted; empty for no limit.
    fn check(&mut self, span: Span<'_>, access: Access) -> Result<&[u8], Rejection> {
        match self.grants.get_or_insert_with(|| Grants::of(self.tables, self.caller)) {
            Ok(grants) => {
                grants.cover(self.tables, span, access).ok_or_else(Rejection::permission_denied)
            }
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
        if let Err(position) = self.checked_leases.binary_search(&id) {
            self.lease(id, Access::Write)?;
            self.checked_leases.insert(position, id);
        }
        Ok(())
    }

    /// Requires permission for the keys of a lease, with the exception for those of modules.
    fn lease(&mut self, id: i64, access: Access) -> Result<(), Rejection> {
        let Err(denied) = self.lease_keys(Some(id), access) else { return Ok(()) };
        if !matches!(self.grants, Some(Ok(_))) || !holders::has_module_keys(self.tables, id) {
            return Err(denied);
        }
        let mut is_holder = holders::holds(self.tables, id, user_of(self.caller));
        let checked = holders::visit_client_keys(self.tables, id, &mut |key| {
            is_holder = self.check(Span { key, end: None }, access).is_ok();
            if is_holder { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if checked.is_continue() && is_holder { Ok(()) } else { Err(denied) }
    }

    fn read_all_leases(&mut self) -> Result<(), Rejection> {
        if !holders::any_module_keys(self.tables) || check_root(self.tables, self.caller).is_ok() {
            return self.lease_keys(None, Access::Read);
        }
        let mut start = Vec::new();
        while let Some((id, _)) = attachments::first_in(self.tables, &start, &[]) {
            self.lease(id, Access::Read)?;
            start = attachments::span(id).1;
            if start.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Requires permission for all keys of one lease, or of all leases. It looks at one key for each permitted
    /// interval that has keys of a lease, and skips the others.
    fn lease_keys(&mut self, id: Option<i64>, access: Access) -> Result<(), Rejection> {
        if check_root(self.tables, self.caller).is_ok() {
            return Ok(());
        }
        let (mut start, end) = id.map(attachments::span).unwrap_or_default();
        while let Some((lease, key)) = attachments::first_in(self.tables, &start, &end) {
            start = match self.check(Span { key: &key, end: None }, access)? {
                [] => attachments::span(lease).1,
                next => attachments::attachment(lease, next),
            };
            if start.is_empty() || start == end {
                break;
            }
        }
        Ok(())
    }
}
