//! Mirrors users, roles and whether authentication is on. Their changes make no revision.
//!
//! Password hashes are available only in a snapshot, so a snapshot is downloaded whenever the auth revision
//! changes. etcd 3.4 has no AuthStatus call, so even reading its auth revision needs a snapshot.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use proto::authpb::{Role, User, UserAddOptions};
use proto::etcdserverpb as pb;
use tokio::sync::Mutex;

use crate::client::Client;
use crate::commands::rpc;
use crate::commands::snapshot::save::download;
use crate::commands::support::revisions;
use crate::failure::Failure;
use crate::output::line;

/// Where the new cluster's users and roles come from.
pub enum Users<'a> {
    Dropped,
    FromSnapshot,
    Followed(UserMirror<'a>),
}

pub struct UserMirror<'a> {
    old: &'a Client,
    new: &'a Client,
    /// The statuses of both clusters when they last agreed.
    agreed: Mutex<Option<[Status; 2]>>,
    /// When the old cluster's status was last read from a snapshot.
    last_snapshot: Cell<Option<Instant>>,
}

/// Whether authentication is on, and the auth revision.
type Status = (bool, u64);

#[derive(Default, PartialEq)]
struct Accounts {
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

impl<'a> UserMirror<'a> {
    pub async fn new(old: &'a Client, new: &'a Client) -> Result<Self, Failure> {
        // etcd 3.4 ignores the hash in a request, and would give each user the empty password.
        if reported_status(new).await?.is_none() {
            let message = "`migrate` cannot copy passwords to etcd 3.4";
            let hint = "run etcd 3.5 or later on the new cluster, or pass --follow-auth=false";
            return Err(Failure::error(message).with_hint(hint));
        }
        Ok(Self { old, new, agreed: Mutex::default(), last_snapshot: Cell::default() })
    }

    /// Whether the old cluster's status has to be read from a snapshot (etcd 3.4), and that was done within `age`.
    pub fn has_recent_snapshot(&self, age: Duration) -> bool {
        self.last_snapshot.get().is_some_and(|it| it.elapsed() < age)
    }

    async fn old_status(&self) -> Result<Status, Failure> {
        if let Some(status) = reported_status(self.old).await? {
            return Ok(status);
        }
        self.last_snapshot.set(Some(Instant::now()));
        stored_status(self.old).await
    }

    /// For a new cluster that was just restored, an equal auth revision means equal users.
    pub async fn note_restored(&self) -> Result<(), Failure> {
        let old = self.old_status().await?;
        if old == status(self.new).await? {
            *self.agreed.lock().await = Some([old; 2]);
        }
        Ok(())
    }

    /// Copies users and roles to the new cluster. `may_write` is called only after the reads,
    /// because they can block during an outage, and the new cluster may be promoted meanwhile.
    pub async fn sync(
        &self,
        may_write: impl AsyncFn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut agreed = self.agreed.lock().await;
        let [old, new] = [self.old_status().await?, status(self.new).await?];
        // If the old cluster has never had users, the operator created those of the new cluster: keep them.
        if *agreed == Some([old, new]) || old.1 <= 1 {
            return Ok(());
        }
        let wanted = Accounts::read(self.old, old).await?;
        let found = Accounts::read(self.new, new).await?;
        let removes = new.0 && !old.0
            || found.users.keys().any(|name| !wanted.users.contains_key(name))
            || found.roles.keys().any(|name| !wanted.roles.contains_key(name));
        if agreed.is_none() && removes && new.1 > old.1 {
            let message =
                "the new cluster has users, roles or authentication that the old one lacks";
            let hint = "check that you have not swapped the two clusters' endpoints; then remove \
                the extra users, roles or authentication from the new cluster, or pass \
                --follow-auth=false to keep them";
            return Err(Failure::error(message).with_hint(hint));
        }
        may_write().await?;
        if new.0 && !old.0 {
            rpc!(self.new, Idempotent, auth.auth_disable(pb::AuthDisableRequest {}))?;
        }
        for (name, role) in &wanted.roles {
            self.copy_role(name, role, found.roles.get(name)).await?;
        }
        for (name, user) in &wanted.users {
            self.copy_user(name, user, found.users.get(name)).await?;
        }
        for name in found.users.keys().filter(|name| !wanted.users.contains_key(*name)).cloned() {
            rpc!(self.new, Never, auth.user_delete(pb::AuthUserDeleteRequest { name }))?;
        }
        for role in found.roles.keys().filter(|name| !wanted.roles.contains_key(*name)).cloned() {
            rpc!(self.new, Never, auth.role_delete(pb::AuthRoleDeleteRequest { role }))?;
        }
        if old.0 && !new.0 {
            rpc!(self.new, Idempotent, auth.auth_enable(pb::AuthEnableRequest {}))?;
        }
        *agreed = Some([old, status(self.new).await?]);
        if wanted != found || old.0 != new.0 {
            line(format!("copied the users and roles of auth revision {}", old.1))?;
        }
        Ok(())
    }

    async fn copy_role(
        &self,
        name: &str,
        wanted: &Role,
        found: Option<&Role>,
    ) -> Result<(), Failure> {
        if found.is_none() {
            rpc!(self.new, Never, auth.role_add(pb::AuthRoleAddRequest { name: name.to_owned() }))?;
        }
        let mut held = found.map(|role| role.key_permission.clone()).unwrap_or_default();
        while let Some(gone) = held.iter().find(|it| !wanted.key_permission.contains(it)).cloned() {
            // A role may have a range twice, and one request revokes both.
            held.retain(|it| (&it.key, &it.range_end) != (&gone.key, &gone.range_end));
            let request = pb::AuthRoleRevokePermissionRequest {
                role: name.to_owned(),
                key: gone.key,
                range_end: gone.range_end,
            };
            rpc!(self.new, Never, auth.role_revoke_permission(request))?;
        }
        for added in wanted.key_permission.iter().filter(|it| !held.contains(it)) {
            let request = pb::AuthRoleGrantPermissionRequest {
                name: name.to_owned(),
                perm: Some(added.clone()),
            };
            rpc!(self.new, Never, auth.role_grant_permission(request))?;
        }
        Ok(())
    }

    async fn copy_user(
        &self,
        name: &str,
        wanted: &User,
        mut found: Option<&User>,
    ) -> Result<(), Failure> {
        let has_none = |user: &User| user.options.is_some_and(|it| it.no_password);
        if found.take_if(|found| has_none(found) != has_none(wanted)).is_some() {
            rpc!(
                self.new,
                Never,
                auth.user_delete(pb::AuthUserDeleteRequest { name: name.to_owned() })
            )?;
        }
        let no_password = has_none(wanted);
        if found.is_none() {
            // This request takes no hash.
            let password =
                if no_password { String::new() } else { rand::random::<u128>().to_string() };
            let options = Some(UserAddOptions { no_password });
            let request = pb::AuthUserAddRequest {
                name: name.to_owned(),
                password,
                options,
                ..Default::default()
            };
            rpc!(self.new, Never, auth.user_add(request))?;
        }
        if !no_password && found.is_none_or(|found| found.password != wanted.password) {
            let hashed_password = STANDARD.encode(&wanted.password);
            let request = pb::AuthUserChangePasswordRequest {
                name: name.to_owned(),
                hashed_password,
                ..Default::default()
            };
            rpc!(self.new, Never, auth.user_change_password(request))?;
        }
        let held = found.map_or(&[][..], |user| &user.roles);
        for role in held.iter().filter(|role| !wanted.roles.contains(role)).cloned() {
            let request = pb::AuthUserRevokeRoleRequest { name: name.to_owned(), role };
            rpc!(self.new, Never, auth.user_revoke_role(request))?;
        }
        for role in wanted.roles.iter().filter(|role| !held.contains(role)).cloned() {
            let request = pb::AuthUserGrantRoleRequest { user: name.to_owned(), role };
            rpc!(self.new, Never, auth.user_grant_role(request))?;
        }
        Ok(())
    }
}

impl Accounts {
    async fn read(client: &Client, (_, auth_revision): Status) -> Result<Self, Failure> {
        // It has never had a user or a role.
        if auth_revision <= 1 {
            return Ok(Self::default());
        }
        let database = snapshot(client).await?;
        Ok(Self { users: rows(&database, b"authUsers")?, roles: rows(&database, b"authRoles")? })
    }
}

async fn snapshot(client: &Client) -> Result<bolt::Database<File>, Failure> {
    // etcd sends the database of the member, which may lag.
    revisions::current(client).await?;
    let saved = async {
        let mut file = tempfile::tempfile()?;
        download(client, &mut file).await.map(|_| file)
    };
    let file = saved.await.map_err(|failure: Failure| {
        failure.map(|why| format!("cannot save a snapshot in $TMPDIR to read its users: {why}"))
    })?;
    bolt::Database::open(file).map_err(unreadable)
}

fn rows<M: Message + Default>(
    database: &bolt::Database<File>,
    bucket: &[u8],
) -> Result<BTreeMap<String, M>, Failure> {
    let mut found = BTreeMap::new();
    if let Some(mut rows) = database.rows(bucket).map_err(unreadable)? {
        while let Some((name, value)) = rows.next().map_err(unreadable)? {
            found.insert(
                String::from_utf8(name.to_vec()).map_err(unreadable)?,
                M::decode(value).map_err(unreadable)?,
            );
        }
    }
    Ok(found)
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::error(format!("cannot read the users in a snapshot: {error}"))
}

/// Judges by the auth revisions, and by whether authentication is on.
pub async fn have_changed(old: &Client, new: &Client) -> Result<bool, Failure> {
    if let (Some(old), Some(new)) = (reported_status(old).await?, reported_status(new).await?) {
        return Ok(old != new);
    }
    // The clients are stopped, so this avoids a snapshot. Authentication cannot be on without a user.
    if !has_accounts(old).await? && !has_accounts(new).await? {
        return Ok(false);
    }
    Ok(status(old).await? != status(new).await?)
}

async fn has_accounts(client: &Client) -> Result<bool, Failure> {
    let users = rpc!(client, Read, auth.user_list(pb::AuthUserListRequest {}))?.users;
    let roles = rpc!(client, Read, auth.role_list(pb::AuthRoleListRequest {}))?.roles;
    Ok(!users.is_empty() || !roles.is_empty())
}

async fn status(client: &Client) -> Result<Status, Failure> {
    match reported_status(client).await? {
        Some(status) => Ok(status),
        None => stored_status(client).await,
    }
}

/// `None` for etcd 3.4.
async fn reported_status(client: &Client) -> Result<Option<Status>, Failure> {
    match rpc!(client, Read, auth.auth_status(pb::AuthStatusRequest {})) {
        Ok(status) => Ok(Some((status.enabled, status.auth_revision))),
        Err(failure) if failure.is_unimplemented() => Ok(None),
        Err(failure) => Err(failure),
    }
}

async fn stored_status(client: &Client) -> Result<Status, Failure> {
    let database = snapshot(client).await?;
    let mut is_enabled = false;
    let mut auth_revision = 1;
    if let Some(mut rows) = database.rows(b"auth").map_err(unreadable)? {
        while let Some((key, value)) = rows.next().map_err(unreadable)? {
            match key {
                b"authEnabled" => is_enabled = value != [0],
                b"authRevision" => {
                    auth_revision = u64::from_be_bytes(value.try_into().map_err(unreadable)?);
                }
                _ => {}
            }
        }
    }
    Ok((is_enabled, auth_revision))
}
