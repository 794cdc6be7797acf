//! A reference model of etcd's auth store, and a randomised test that compares a state machine with
//! it: auth responses byte for byte, stored rows, and permission decisions.
//!
//! For other requests it checks only whether they were permitted. The parent module tests their
//! effects.

mod generate;
mod permissions;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::authpb::{Permission, Role, User, permission};
use proto::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthStatusResponse, AuthUserAddRequest, AuthUserGetResponse,
    AuthUserListResponse, InternalRaftRequest,
};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{Asker, AuthUser, Request};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::checks::ExpectedError;
use super::{Subject, rejection, same};
use crate::tables::META;
use crate::{Entry, RequestLimits, Route};

const USER_EMPTY: ExpectedError = (3, "etcdserver: user name is empty");
const USER_EXISTS: ExpectedError = (9, "etcdserver: user name already exists");
const USER_NOT_FOUND: ExpectedError = (9, "etcdserver: user name not found");
const ROLE_EMPTY: ExpectedError = (3, "etcdserver: role name is empty");
const ROLE_EXISTS: ExpectedError = (9, "etcdserver: role name already exists");
const ROLE_NOT_FOUND: ExpectedError = (9, "etcdserver: role name not found");
const ROLE_NOT_GRANTED: ExpectedError = (9, "etcdserver: role is not granted to the user");
const NO_ROOT_USER: ExpectedError = (9, "etcdserver: root user does not exist");
const NO_ROOT_ROLE: ExpectedError = (9, "etcdserver: root user does not have root role");
const NOT_GIVEN: ExpectedError = (3, "etcdserver: permission not given");
const NOT_GRANTED: ExpectedError = (9, "etcdserver: permission is not granted to the role");
const DENIED: ExpectedError = (7, "etcdserver: permission denied");
const INVALID: ExpectedError = (3, "etcdserver: invalid auth management");
const OLD_REVISION: ExpectedError = (3, "etcdserver: revision of auth store is old");

/// Steps per episode.
const EPISODE_STEPS: u64 = 1000;

/// The contents of etcd's `auth`, `authUsers` and `authRoles` buckets.
struct AuthStore {
    enabled: bool,
    revision: u64,
    /// The auth revision at which authentication was last disabled.
    ended_revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

impl Default for AuthStore {
    fn default() -> Self {
        let (users, roles) = (BTreeMap::new(), BTreeMap::new());
        AuthStore { enabled: false, revision: 1, ended_revision: 0, users, roles }
    }
}

/// Runs episodes until `steps` steps have been taken. An error describes the first mismatch.
pub fn run<S: Subject>(seed: u64, steps: u64, new: impl Fn() -> S) -> Result<(), String> {
    for episode in 0..steps.div_ceil(EPISODE_STEPS) {
        let mut rng = StdRng::seed_from_u64(seed.wrapping_add(episode));
        let mut pair = Pair { subject: new(), model: AuthStore::default(), index: 0 };
        for step in 0..EPISODE_STEPS {
            let (request, caller) = generate::request(&mut rng, pair.model.revision);
            pair.take(&request, &caller).map_err(|difference| {
                format!("seed {seed}, episode {episode}, step {step}: {difference}\nof {request:?}\nby {caller:?}")
            })?;
            if step % 50 == 0 {
                pair.check().map_err(|it| format!("seed {seed}, episode {episode}: {it}"))?;
            }
        }
    }
    Ok(())
}

struct Pair<S> {
    subject: S,
    model: AuthStore,
    index: u64,
}

impl<S: Subject> Pair<S> {
    fn take(&mut self, request: &Request, caller: &Asker) -> Result<(), String> {
        let bytes = [request.encode_to_vec(), caller.encode_to_vec()].concat();
        // Stateless validation does not depend on the caller.
        let Ok(admission) = self.subject.admit(&bytes, RequestLimits { operations: 128 }) else {
            return Ok(());
        };
        let attached = permissions::attached(&self.subject.rows(crate::tables::KEY));
        let permitted = if self.model.enabled && !caller.by_host {
            self.model.permit(request, caller.identity.as_ref(), &attached)
        } else {
            Ok(())
        };
        let expected = permitted.and_then(|()| self.model.execute(request).transpose());
        let actual = match admission.route {
            Route::Write => {
                self.index += 1;
                let entry = Entry { index: self.index, time_ms: 0, command: &bytes };
                self.subject.apply(entry).response
            }
            Route::Read | Route::LocalRead => self.subject.query(&bytes).map(|(_, body)| body),
        };
        match expected {
            Ok(Some(body)) => same("response", actual, Ok(body)),
            Err(rejected) => same("response", actual, rejection(Err(rejected))),
            // The request may fail for other reasons, but not with an auth error.
            Ok(None) => {
                let rejected = actual.err().map(|rejection| rejection.message);
                let auth_errors = [DENIED, OLD_REVISION, USER_EMPTY, USER_NOT_FOUND];
                let rejected = rejected.filter(|text| auth_errors.iter().any(|(_, it)| it == text));
                same("rejection", rejected, None)
            }
        }
    }

    /// Checks that the rows match the model and survive a restart.
    fn check(&mut self) -> Result<(), String> {
        self.subject.check()?;
        self.subject.restart()?;
        let mut rows = self.subject.rows(META);
        rows.retain(|(key, _)| key.starts_with(b"auth"));
        let row = |name: &[u8]| rows.iter().find(|(key, _)| key == name).map(|(_, row)| &row[..]);
        // The row does not exist before the first change.
        let revision = self.model.revision.to_be_bytes();
        let expected = (self.model.revision > 1).then_some(&revision[..]);
        same("revision", row(b"authRevision"), expected)?;
        same("enabled", row(b"authEnabled") == Some(&[1]), self.model.enabled)?;
        rows.retain(|(key, _)| key.contains(&b'/'));
        let named = |prefix: &str, name: &str| format!("{prefix}/{name}").into_bytes();
        let roles = self.model.roles.iter();
        let roles = roles.map(|(name, role)| (named("authRoles", name), role.encode_to_vec()));
        let users = self.model.users.iter();
        let users = users.map(|(name, user)| (named("authUsers", name), user.encode_to_vec()));
        same("rows", rows, roles.chain(users).collect())
    }
}

impl AuthStore {
    /// The expected response to a permitted request, or `None` if it is not an auth request.
    fn execute(&mut self, request: &Request) -> Option<Result<Vec<u8>, ExpectedError>> {
        match &request.kind {
            Some(Kind::Etcd(etcd)) => match self.query(etcd) {
                None => self.change(etcd).map(|result| result.map(|()| Vec::new())),
                actual => actual,
            },
            Some(Kind::AuthCheck(_)) => Some(Ok(Vec::new())),
            Some(Kind::AuthUser(query)) => {
                let user = self.users.get(&query.name);
                let known = AuthUser {
                    enabled: self.enabled,
                    auth_revision: self.revision,
                    exists: user.is_some(),
                    password_hash: user.map(|user| user.password.clone()).unwrap_or_default(),
                    no_password: user
                        .and_then(|user| user.options.as_ref())
                        .is_some_and(|options| options.no_password),
                    ended_revision: self.ended_revision,
                    tenant: None,
                };
                Some(Ok(known.encode_to_vec()))
            }
            _ => None,
        }
    }

    fn query(&self, etcd: &InternalRaftRequest) -> Option<Result<Vec<u8>, ExpectedError>> {
        if etcd.auth_status.is_some() {
            let (enabled, auth_revision) = (self.enabled, self.revision);
            let status = AuthStatusResponse { header: None, enabled, auth_revision };
            return Some(Ok(status.encode_to_vec()));
        }
        if etcd.auth_user_list.is_some() {
            let users = self.users.keys().cloned().collect();
            return Some(Ok(AuthUserListResponse { header: None, users }.encode_to_vec()));
        }
        if etcd.auth_role_list.is_some() {
            let roles = self.roles.keys().cloned().collect();
            return Some(Ok(AuthRoleListResponse { header: None, roles }.encode_to_vec()));
        }
        if let Some(get) = &etcd.auth_user_get {
            return Some(self.users.get(&get.name).ok_or(USER_NOT_FOUND).map(|user| {
                let roles = user.roles.clone();
                AuthUserGetResponse { header: None, roles }.encode_to_vec()
            }));
        }
        let get = etcd.auth_role_get.as_ref()?;
        Some(self.roles.get(&get.role).ok_or(ROLE_NOT_FOUND).map(|role| {
            let everything = Permission {
                perm_type: permission::Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            };
            let perm =
                if get.role == "root" { vec![everything] } else { role.key_permission.clone() };
            AuthRoleGetResponse { header: None, perm }.encode_to_vec()
        }))
    }

    fn change(&mut self, etcd: &InternalRaftRequest) -> Option<Result<(), ExpectedError>> {
        if etcd.auth_enable.is_some() {
            return Some(self.enable());
        }
        if etcd.auth_disable.is_some() {
            if std::mem::take(&mut self.enabled) {
                self.revision += 1;
                self.ended_revision = self.revision;
            }
            return Some(Ok(()));
        }
        // Granting a role again is the only change that succeeds without raising the revision.
        let has_role = etcd.auth_user_grant_role.as_ref().is_some_and(|grant| {
            self.users.get(&grant.user).is_some_and(|user| user.roles.contains(&grant.role))
        });
        let result = if let Some(add) = &etcd.auth_user_add {
            self.add_user(add)
        } else if let Some(delete) = &etcd.auth_user_delete {
            match &*delete.name {
                "root" if self.enabled => Err(INVALID),
                name => self.users.remove(name).map(|_| ()).ok_or(USER_NOT_FOUND),
            }
        } else if let Some(change) = &etcd.auth_user_change_password {
            self.users.get_mut(&change.name).ok_or(USER_NOT_FOUND).map(|user| {
                let no_password = user.options.is_some_and(|options| options.no_password);
                user.password = if no_password {
                    Bytes::new()
                } else {
                    generate::decoded_hash(&change.hashed_password)
                };
            })
        } else if let Some(grant) = &etcd.auth_user_grant_role {
            self.grant_role(&grant.user, &grant.role)
        } else if let Some(revoke) = &etcd.auth_user_revoke_role {
            self.revoke_role(&revoke.name, &revoke.role)
        } else if let Some(add) = &etcd.auth_role_add {
            self.add_role(&add.name)
        } else if let Some(delete) = &etcd.auth_role_delete {
            self.delete_role(&delete.role)
        } else if let Some(grant) = &etcd.auth_role_grant_permission {
            self.grant_permission(grant)
        } else if let Some(revoke) = &etcd.auth_role_revoke_permission {
            self.revoke_permission(revoke)
        } else {
            return None;
        };
        self.revision += u64::from(result.is_ok() && !has_role);
        Some(result)
    }

    fn enable(&mut self) -> Result<(), ExpectedError> {
        if !self.enabled {
            let root = self.users.get("root").ok_or(NO_ROOT_USER)?;
            if !root.roles.iter().any(|role| role == "root") {
                return Err(NO_ROOT_ROLE);
            }
            self.enabled = true;
        }
        Ok(())
    }

    fn add_user(&mut self, add: &AuthUserAddRequest) -> Result<(), ExpectedError> {
        if add.name.is_empty() {
            return Err(USER_EMPTY);
        }
        if self.users.contains_key(&add.name) {
            return Err(USER_EXISTS);
        }
        let options = add.options.unwrap_or_default();
        let password = if options.no_password {
            Bytes::new()
        } else {
            generate::decoded_hash(&add.hashed_password)
        };
        let name = Bytes::from(add.name.clone());
        let user = User { name, password, roles: Vec::new(), options: Some(options) };
        self.users.insert(add.name.clone(), user);
        Ok(())
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Result<(), ExpectedError> {
        let user = self.users.get_mut(name).ok_or(USER_NOT_FOUND)?;
        if role != "root" && !self.roles.contains_key(role) {
            return Err(ROLE_NOT_FOUND);
        }
        user.roles.push(role.to_owned());
        user.roles.sort();
        user.roles.dedup();
        Ok(())
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), ExpectedError> {
        if self.enabled && name == "root" && role == "root" {
            return Err(INVALID);
        }
        let user = self.users.get_mut(name).ok_or(USER_NOT_FOUND)?;
        let place = user.roles.iter().position(|it| it == role).ok_or(ROLE_NOT_GRANTED)?;
        user.roles.remove(place);
        Ok(())
    }

    fn add_role(&mut self, name: &str) -> Result<(), ExpectedError> {
        if name.is_empty() {
            return Err(ROLE_EMPTY);
        }
        if self.roles.contains_key(name) {
            return Err(ROLE_EXISTS);
        }
        let role = Role { name: Bytes::from(name.to_owned()), key_permission: Vec::new() };
        self.roles.insert(name.to_owned(), role);
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Result<(), ExpectedError> {
        if self.enabled && name == "root" {
            return Err(INVALID);
        }
        self.roles.remove(name).ok_or(ROLE_NOT_FOUND)?;
        for user in self.users.values_mut() {
            user.roles.retain(|role| role != name);
        }
        Ok(())
    }

    fn grant_permission(
        &mut self,
        grant: &AuthRoleGrantPermissionRequest,
    ) -> Result<(), ExpectedError> {
        let new = grant.perm.clone().ok_or(NOT_GIVEN)?;
        let is_range = match &new.range_end[..] {
            b"" | b"\0" => true,
            end => new.key < end,
        };
        if new.key.is_empty() || !is_range {
            return Err(INVALID);
        }
        let role = self.roles.get_mut(&grant.name).ok_or(ROLE_NOT_FOUND)?;
        match role.key_permission.iter_mut().find(|old| old.key >= new.key) {
            Some(old) if old.key == new.key && old.range_end == new.range_end => {
                old.perm_type = new.perm_type;
            }
            _ => {
                role.key_permission.push(new);
                role.key_permission.sort_by(|a, b| a.key.cmp(&b.key));
            }
        }
        Ok(())
    }

    fn revoke_permission(
        &mut self,
        revoke: &AuthRoleRevokePermissionRequest,
    ) -> Result<(), ExpectedError> {
        let role = self.roles.get_mut(&revoke.role).ok_or(ROLE_NOT_FOUND)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|it| it.key != revoke.key || it.range_end != revoke.range_end);
        if role.key_permission.len() == before { Err(NOT_GRANTED) } else { Ok(()) }
    }
}
