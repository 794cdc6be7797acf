//! A reference model of etcd's permission checks, evaluated key by key.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest};
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Identity, Request};
use proto::mvccpb::KeyValue;

use super::generate::KEYS;
use super::{AuthStore, DENIED, OLD_REVISION, USER_EMPTY, USER_NOT_FOUND};
use crate::model::checks::ExpectedError;

/// Live keys that have a lease, with its ID.
pub type Attached = BTreeMap<Bytes, i64>;

/// Computes the lease attachments from the rows of `key`.
pub fn attached(rows: &[(Vec<u8>, Vec<u8>)]) -> Attached {
    let mut attached = Attached::new();
    for (_, row) in rows {
        let kv = KeyValue::decode(&row[..]).unwrap_or_default();
        attached.insert(kv.key, kv.lease);
    }
    attached.retain(|_, lease| *lease != 0);
    attached
}

fn has(key: &[u8], range_end: &[u8], at: &[u8]) -> bool {
    match range_end {
        b"" => at == key,
        b"\0" => at >= key,
        end => at >= key && at < end,
    }
}

/// The caller of a request.
struct Caller<'a> {
    store: &'a AuthStore,
    identity: Option<&'a Identity>,
    attached: &'a Attached,
}

impl AuthStore {
    pub fn permit(
        &self,
        request: &Request,
        identity: Option<&Identity>,
        attached: &Attached,
    ) -> Result<(), ExpectedError> {
        let caller = Caller { store: self, identity, attached };
        match &request.kind {
            Some(Kind::Etcd(etcd)) => caller.etcd(etcd),
            Some(Kind::RangeStreamStep(step)) => {
                let range = step.range.clone().unwrap_or_default();
                caller.may_read(&range.key, &range.range_end)
            }
            Some(Kind::HashKv(_) | Kind::Hash(_)) => caller.is_admin(),
            Some(Kind::LeaseTimeToLive(ttl)) => {
                caller.is_authenticated()?;
                if ttl.keys { caller.may_read_lease(Some(ttl.id)) } else { Ok(()) }
            }
            Some(Kind::LeaseLeases(_)) => {
                caller.is_authenticated()?;
                caller.may_read_lease(None)
            }
            Some(Kind::AuthCheck(check)) => match &check.right {
                Some(Right::BeKnown(_)) => caller.is_authenticated(),
                Some(Right::Administer(_)) => caller.is_admin(),
                Some(Right::Read(range)) => caller.may_read(&range.key, &range.range_end),
                Some(Right::RenewLease(id)) => {
                    caller.is_authenticated()?;
                    caller.may_write_lease(*id)
                }
                None => Err(DENIED),
            },
            _ => Ok(()),
        }
    }
}

impl Caller<'_> {
    fn name(&self) -> &str {
        self.identity.map_or("", |identity| &identity.user)
    }

    fn is_authenticated(&self) -> Result<(), ExpectedError> {
        self.identity.map(|_| ()).ok_or(USER_EMPTY)
    }

    fn is_admin(&self) -> Result<(), ExpectedError> {
        if self.name().is_empty() {
            return Err(USER_EMPTY);
        }
        let user = self.store.users.get(self.name()).ok_or(USER_NOT_FOUND)?;
        if user.roles.iter().any(|role| role == "root") { Ok(()) } else { Err(DENIED) }
    }

    fn etcd(&self, etcd: &InternalRaftRequest) -> Result<(), ExpectedError> {
        if let Some(range) = &etcd.range {
            return self.may_read(&range.key, &range.range_end);
        }
        if let Some(put) = &etcd.put {
            return self.may_put(put);
        }
        if let Some(delete) = &etcd.delete_range {
            return self.may_delete(delete);
        }
        if let Some(txn) = &etcd.txn {
            return self.may_txn(txn);
        }
        if etcd.lease_grant.is_some() {
            return self.is_authenticated();
        }
        if let Some(revoke) = &etcd.lease_revoke {
            self.is_authenticated()?;
            return self.may_write_lease(revoke.id);
        }
        if let Some(alarm) = &etcd.alarm {
            return if alarm.action == 0 { self.is_authenticated() } else { self.is_admin() };
        }
        if let Some(get) = &etcd.auth_user_get {
            return if get.name == self.name() { Ok(()) } else { self.is_admin() };
        }
        if let Some(get) = &etcd.auth_role_get {
            let user = self.store.users.get(self.name());
            let has_role = user.is_some_and(|user| user.roles.contains(&get.role));
            return if has_role { Ok(()) } else { self.is_admin() };
        }
        if etcd.auth_status.is_some() || etcd.lease_checkpoint.is_some() {
            return Ok(());
        }
        self.is_admin()
    }

    fn may_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), ExpectedError> {
        self.may(permission::Type::Read, key, range_end)
    }

    fn may_write(&self, key: &[u8], range_end: &[u8]) -> Result<(), ExpectedError> {
        self.may(permission::Type::Write, key, range_end)
    }

    fn may(
        &self,
        kind: permission::Type,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), ExpectedError> {
        let revision = self.identity.map_or(0, |identity| identity.auth_revision);
        if revision == 0 {
            return Err(USER_EMPTY);
        }
        if revision < self.store.revision {
            return Err(OLD_REVISION);
        }
        let user = self.store.users.get(self.name()).ok_or(DENIED)?;
        if user.roles.iter().any(|role| role == "root") {
            return Ok(());
        }
        let roles = user.roles.iter().filter_map(|role| self.store.roles.get(role));
        let both = permission::Type::Readwrite as i32;
        let granted: Vec<&Permission> = roles
            .flat_map(|role| &role.key_permission)
            .filter(|granted| granted.perm_type == kind as i32 || granted.perm_type == both)
            .collect();
        let may = |at: &[u8]| granted.iter().any(|it| has(&it.key, &it.range_end, at));
        // Every permission ends at one of `KEYS` or at its successor.
        let successors = KEYS.iter().map(|key| [key, &b"\0"[..]].concat());
        let mut probes = KEYS.iter().map(|key| key.to_vec()).chain(successors);
        if may(key) && probes.all(|at| !has(key, range_end, &at) || may(&at)) {
            Ok(())
        } else {
            Err(DENIED)
        }
    }

    fn may_put(&self, put: &PutRequest) -> Result<(), ExpectedError> {
        self.may_write(&put.key, b"")?;
        if put.lease != 0 {
            self.may_write_lease(put.lease)?;
        }
        if put.prev_kv { self.may_read(&put.key, b"") } else { Ok(()) }
    }

    fn may_delete(&self, delete: &DeleteRangeRequest) -> Result<(), ExpectedError> {
        self.may_write(&delete.key, &delete.range_end)?;
        if delete.prev_kv { self.may_read(&delete.key, &delete.range_end) } else { Ok(()) }
    }

    fn may_txn(&self, txn: &TxnRequest) -> Result<(), ExpectedError> {
        for compare in &txn.compare {
            self.may_read(&compare.key, &compare.range_end)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestRange(range)) => self.may_read(&range.key, &range.range_end)?,
                Some(Op::RequestPut(put)) => self.may_put(put)?,
                Some(Op::RequestDeleteRange(delete)) => self.may_delete(delete)?,
                Some(Op::RequestTxn(txn)) => self.may_txn(txn)?,
                None => {}
            }
        }
        Ok(())
    }

    fn keys_of(&self, lease: Option<i64>) -> impl Iterator<Item = &Bytes> {
        let keys = self.attached.iter().filter(move |(_, of)| lease.is_none_or(|id| id == **of));
        keys.map(|(key, _)| key)
    }

    fn may_write_lease(&self, lease: i64) -> Result<(), ExpectedError> {
        self.is_admin()
            .or_else(|_| self.keys_of(Some(lease)).try_for_each(|key| self.may_write(key, b"")))
    }

    fn may_read_lease(&self, lease: Option<i64>) -> Result<(), ExpectedError> {
        self.is_admin().or_else(|_| self.keys_of(lease).try_for_each(|key| self.may_read(key, b"")))
    }
}
