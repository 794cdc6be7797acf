//! Authentication. All other work then runs as root. Checks that a granted permission, and its
//! revocation, are in effect on every member as soon as they are acknowledged.

use std::time::Duration;

use anyhow::{Result, ensure};
use proto::authpb::{Permission, permission};
use proto::etcdserverpb as pb;
use tests::client::{Client, within};
use tokio::time::sleep;
use tonic::{Code, Status};

use super::{Actor, REQUEST_TIMEOUT, operate};
use crate::world::world;

const ROOT: &str = "root";
/// Also the name of its role.
const USER: &str = "user";
const PASSWORD: &str = "password";
/// A member that has restarted rejects a token that is older than five minutes.
const LOGIN_INTERVAL: Duration = Duration::from_secs(100);
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Treats the rejection of something that an earlier attempt has done as a success.
fn done<T>(result: Result<T, Status>) -> Result<(), Status> {
    let is_done =
        |message: &str| message.contains("already exists") || message.contains("not granted");
    match result {
        Err(status) if !is_done(status.message()) => Err(status),
        _ => Ok(()),
    }
}

pub async fn enable(actor: &mut Actor) -> Result<()> {
    for name in [ROOT, USER] {
        let add = async |mut client: Client| {
            let (name, password) = (name.to_owned(), PASSWORD.to_owned());
            let user =
                pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
            done(client.auth.user_add(user).await)?;
            done(client.auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await)?;
            let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
            client.auth.user_grant_role(grant).await
        };
        actor.retry("add a user", add).await?;
    }
    let enable = async |mut client: Client| client.auth.auth_enable(pb::AuthEnableRequest {}).await;
    actor.retry("enable authentication", enable).await?;
    log_in_as_root(actor).await
}

pub async fn log_in_as_root(actor: &mut Actor) -> Result<()> {
    let token = log_in(actor, ROOT).await?;
    actor.shared.token.replace(&token);
    Ok(())
}

/// Keeps root's token valid until it is cancelled. A restart of all members ends a token.
pub async fn stay_logged_in(mut actor: Actor) -> Result<()> {
    let mut logged_in = world().now();
    loop {
        sleep(TOKEN_CHECK_INTERVAL).await;
        let read = within(REQUEST_TIMEOUT, actor.any_client().get_serializable("any")).await;
        let has_ended = read.is_err_and(|status| status.code() == Code::Unauthenticated);
        if has_ended || world().now() > logged_in + LOGIN_INTERVAL {
            log_in_as_root(&mut actor).await?;
            logged_in = world().now();
        }
    }
}

async fn log_in(actor: &mut Actor, user: &str) -> Result<String> {
    let log_in = async |client: Client| client.without_token().authenticate(user, PASSWORD).await;
    actor.retry("authenticate", log_in).await
}

pub async fn run(mut actor: Actor) -> Result<()> {
    let (mut token, mut round) = (log_in(&mut actor, USER).await?, 0);
    let (mut logged_in, mut has_ended) = (world().now(), false);
    while actor.continues_after(Duration::from_secs(2)).await {
        if std::mem::take(&mut has_ended) || world().now() > logged_in + LOGIN_INTERVAL {
            (token, logged_in) = (log_in(&mut actor, USER).await?, world().now());
        }
        // Each round has its own key, because a grant that failed may still arrive.
        round += 1;
        let (key, perm_type) = (format!("auth/{round}"), permission::Type::Readwrite.into());
        let perm = Permission { perm_type, key: key.clone().into(), ..Default::default() };
        let grant = pb::AuthRoleGrantPermissionRequest { name: USER.to_owned(), perm: Some(perm) };
        let mut client = actor.any_client();
        if operate("grant a permission", client.auth.role_grant_permission(grant)).await.is_err() {
            continue;
        }
        for code in access(&mut actor, &token, &key).await {
            has_ended |= code == Code::Unauthenticated;
            ensure!(code != Code::PermissionDenied, "access to {key} is denied after its grant");
        }
        let (role, range_end) = (USER.to_owned(), Default::default());
        let revoke =
            pb::AuthRoleRevokePermissionRequest { role, key: key.clone().into(), range_end };
        let revoke = async |mut client: Client| {
            done(client.auth.role_revoke_permission(revoke.clone()).await)
        };
        actor.retry("revoke a permission", revoke).await?;
        for code in access(&mut actor, &token, &key).await {
            ensure!(code != Code::Ok, "{key} is accessible after its permission was revoked");
        }
    }
    Ok(())
}

/// Reads and writes a key at once, on random members.
async fn access(actor: &mut Actor, token: &str, key: &str) -> [Code; 2] {
    let [reader, writer] = [(); 2].map(|()| actor.any_client().with_token(token));
    let (read, written) = tokio::join!(
        within(REQUEST_TIMEOUT, reader.get(key)),
        within(REQUEST_TIMEOUT, writer.put(key, ""))
    );
    [read.err(), written.err()].map(|error| error.map_or(Code::Ok, |status| status.code()))
}
