//! Authentication in a cluster. A token from one member is valid on all members, unauthenticated
//! clients are rejected across failures and restarts, and no secret is written to disk.

mod backups;
mod commands;
mod jwt;
mod secrets;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec};
use tests::differential::AuthCall;
use tests::needs_instar;
use tests::wait::Wait;
use tonic::{Code, Status};

use crate::membership::{got_snapshot, wait_until_purged, with_short_log};

pub use backups::{backups_keep_users, migration_keeps_users};
pub use commands::cli_output_with_auth_matches_etcd;
pub use jwt::jwts_interoperate_with_etcd;
pub use secrets::secrets_are_never_written_to_disk;

/// The minimum cost: these tests do not measure password hashing.
const BCRYPT_COST: u32 = 4;
const ROOT: (&str, &str) = ("root", "root's");
/// May read and write under `alice/` only.
const ALICE: (&str, &str) = ("alice", "alice's");
/// Has no password, so he cannot get a token.
const BOB: &str = "bob";
/// Together, the writers put more entries than the log keeps.
const MISSED_WRITERS: usize = 32;
const MISSED_PUTS: usize = 200;

fn plan(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(ctx.subject, members, &ctx.directory).flag("bcrypt-cost", BCRYPT_COST)
}

fn user_add((name, password): (&str, &str)) -> AuthCall {
    let (name, password) = (name.to_owned(), password.to_owned());
    AuthCall::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() })
}

fn grant_role(user: &str, role: &str) -> AuthCall {
    let (user, role) = (user.to_owned(), role.to_owned());
    AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role })
}

fn change_password((name, password): (&str, &str)) -> AuthCall {
    let (name, password) = (name.to_owned(), password.to_owned());
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    AuthCall::UserChangePassword(request)
}

const ENABLE: AuthCall = AuthCall::Enable(pb::AuthEnableRequest {});
const DISABLE: AuthCall = AuthCall::Disable(pb::AuthDisableRequest {});

/// Creates the users above and enables authentication.
async fn enable_auth(client: &Client) -> Result<()> {
    let perm = Permission { perm_type: 2, key: "alice/".into(), range_end: "alice0".into() };
    let granted = pb::AuthRoleGrantPermissionRequest { name: "own".into(), perm: Some(perm) };
    let without_password = pb::AuthUserAddRequest {
        name: BOB.into(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    for call in [
        user_add(ROOT),
        grant_role("root", "root"),
        AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: "own".into() }),
        AuthCall::RoleGrantPermission(granted),
        user_add(ALICE),
        grant_role("alice", "own"),
        AuthCall::UserAdd(without_password),
        ENABLE,
    ] {
        call.send(client).await.with_context(|| format!("{call:?}"))?;
    }
    Ok(())
}

/// Starts a cluster with authentication on. Its clients act as root.
async fn start_with_auth(plan: ClusterSpec) -> Result<Cluster> {
    let mut cluster = plan.start().await?;
    enable_auth(&cluster.client(0)).await?;
    act_as_root(&mut cluster, 0).await?;
    Ok(cluster)
}

/// Makes the clients of all members act as root, with a token from member `at`.
async fn act_as_root(cluster: &mut Cluster, at: usize) -> Result<()> {
    let token = sign_in(cluster, at, ROOT).await?;
    cluster.members.iter_mut().for_each(|member| member.token = Some(token.clone()));
    Ok(())
}

/// Gets a token from member `at`, retrying until the member serves.
async fn sign_in(cluster: &Cluster, at: usize, (user, password): (&str, &str)) -> Result<String> {
    // Authenticate accepts a request that carries an expired token, as real clients send one.
    let client = cluster.client(at);
    cluster.members[at].retry_until_ok(async || client.authenticate(user, password).await).await
}

/// Checks the permissions of the users above. `token` is Alice's.
async fn check_permissions(client: &Client, token: &str) -> Result<()> {
    let alice = client.with_token(token);
    alice.put("alice/a", "hers").await.context("Alice writes her own key")?;
    let read = alice.get("alice/a").await.context("Alice reads her own key")?;
    ensure!(read.kvs.first().is_some_and(|kv| kv.value == "hers"), "{read:?}");
    let rejected = alice.put("other", "").await.err().context("Alice wrote a foreign key")?;
    ensure!(rejected.message() == "etcdserver: permission denied", "{rejected}");
    let anonymous = client.without_token();
    let rejected = anonymous.get("alice/a").await.err().context("read without a token")?;
    ensure!(rejected.message() == "etcdserver: user name is empty", "{rejected}");
    for (user, password) in [(ALICE.0, "wrong"), (BOB, ""), ("nobody", "")] {
        let authenticated = anonymous.authenticate(user, password).await;
        ensure!(authenticated.is_err(), "{user} got a token with password {password:?}");
    }
    Ok(())
}

/// Waits until every member rejects `token` as invalid. A lagging member may first report that the
/// auth revision is old, but it must never serve a linearizable read.
async fn wait_rejected(cluster: &Cluster, token: &str) -> Result<()> {
    let is_rejected = |status: &Status| {
        (status.code(), status.message())
            == (Code::Unauthenticated, "etcdserver: invalid auth token")
    };
    for member in &cluster.members {
        let client = member.client().with_token(token);
        let wait = Wait::new(&format!("{} reports an invalid token", member.name));
        loop {
            match client.get("alice/a").await {
                Ok(_) => bail!("{} still accepts the token", member.name),
                Err(status) if is_rejected(&status) => break,
                Err(status) => wait.pause(&status.to_string()).await?,
            }
        }
    }
    Ok(())
}

/// A token from one member is valid on all members at once, and after a leader change.
/// It is invalidated by a restart of all members, by a password change, by deleting the user, and by disabling
/// authentication.
pub async fn tokens_are_valid_cluster_wide(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "an etcd member loses its tokens on restart");
    let mut cluster = start_with_auth(plan(&ctx, 3)).await?;
    for at in 0..3 {
        let token = cluster.client(at).authenticate(ALICE.0, ALICE.1).await?;
        for other in 0..3 {
            let held = check_permissions(&cluster.client(other), &token).await;
            held.with_context(|| format!("token from member {at}, sent to member {other}"))?;
        }
    }
    let token = cluster.client(0).authenticate(ALICE.0, ALICE.1).await?;
    let leader = cluster.leader().await?;
    let next = (leader + 1) % 3;
    cluster.client(leader).move_leader(cluster.id(leader, next).await?).await?;
    check_permissions_on_all(&cluster, &token).await.context("after a leader change")?;
    cluster.kill_all();
    cluster.start_all().await?;
    wait_rejected(&cluster, &token).await.context("after a restart")?;
    act_as_root(&mut cluster, 0).await?;
    let token = sign_in(&cluster, 0, ALICE).await?;
    check_token_invalidation(&cluster, token).await?;
    Ok(Verdict::Passed)
}

/// An idle cluster logs no entry, from which a restarted member could learn the replicated time.
pub async fn tokens_keep_their_age_through_a_restart(ctx: TestContext) -> Result<Verdict> {
    const TTL_S: u64 = 3;
    needs_instar!(ctx, "an etcd member loses its tokens on restart");
    let mut cluster = plan(&ctx, 3).flag("auth-token-ttl", TTL_S).start().await?;
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    enable_auth(&cluster.client(leader)).await?;
    let expired = sign_in(&cluster, leader, ALICE).await?;
    // Polling would renew the token.
    tokio::time::sleep(Duration::from_secs(TTL_S + 1)).await;
    cluster.members[follower].kill();
    cluster.members[follower].start().await?;
    let use_on_leader = async || {
        let token = cluster.client(follower).authenticate(ALICE.0, ALICE.1).await?;
        cluster.client(leader).with_token(&token).get("alice/a").await
    };
    let used = cluster.members[leader].retry_until_ok(use_on_leader).await;
    used.context("a token of a restarted member")?;
    wait_rejected(&cluster, &expired).await?;
    Ok(Verdict::Passed)
}

/// Runs `check_permissions` on every member once there is a leader again.
async fn check_permissions_on_all(cluster: &Cluster, token: &str) -> Result<()> {
    for member in &cluster.members {
        let alice = member.client().with_token(token);
        member.retry_until_ok(async || alice.put("alice/a", "hers").await).await?;
        check_permissions(&member.client(), token).await.with_context(|| member.name.clone())?;
    }
    Ok(())
}

async fn check_token_invalidation(cluster: &Cluster, first: String) -> Result<()> {
    let root = cluster.client(0);
    change_password((ALICE.0, "new")).send(&root).await?;
    wait_rejected(cluster, &first).await.context("after a password change")?;
    // Changing back to the old password also invalidates tokens.
    let second = root.with_token(&first).authenticate(ALICE.0, "new").await?;
    change_password(ALICE).send(&root).await?;
    wait_rejected(cluster, &second).await.context("after restoring the old password")?;
    let third = root.authenticate(ALICE.0, ALICE.1).await?;
    let delete = pb::AuthUserDeleteRequest { name: ALICE.0.into() };
    AuthCall::UserDelete(delete).send(&root).await?;
    wait_rejected(cluster, &third).await.context("after deleting the user")?;
    user_add(ALICE).send(&root).await?;
    grant_role(ALICE.0, "own").send(&root).await?;
    wait_rejected(cluster, &third).await.context("after re-creating the user")?;
    let fourth = root.authenticate(ALICE.0, ALICE.1).await?;
    check_permissions(&root, &fourth).await?;
    DISABLE.send(&root).await?;
    root.without_token().get("alice/a").await.context("with authentication off")?;
    ENABLE.send(&root).await?;
    wait_rejected(cluster, &fourth).await.context("after disabling and enabling authentication")
}

/// Users survive `kill -9` of all members, and reach a lagging member and a new member through a
/// snapshot.
pub async fn users_survive_restarts_and_snapshots(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = with_short_log(&ctx, 3).flag("bcrypt-cost", BCRYPT_COST).start().await?;
    let lagging = (cluster.leader().await? + 1) % 3;
    let last_index = cluster.client(lagging).status().await?.raft_index;
    cluster.members[lagging].kill();
    let through = (lagging + 1) % 3;
    // The stopped member misses all user and role changes.
    enable_auth(&cluster.client(through)).await?;
    let root = cluster.client(through).as_user(ROOT.0, ROOT.1).await?;
    root.put_concurrently("missed/", MISSED_WRITERS, MISSED_PUTS).await?;
    wait_until_purged(&cluster, lagging, last_index).await?;
    cluster.members[lagging].start().await?;
    let alice = sign_in(&cluster, lagging, ALICE).await?;
    check_permissions(&cluster.client(lagging), &alice).await.context("after a snapshot")?;
    ensure!(got_snapshot(&cluster.members[lagging].log()), "no snapshot was sent");

    cluster.kill_all();
    cluster.start_all().await?;
    for at in 0..3 {
        let alice = sign_in(&cluster, at, ALICE).await?;
        check_permissions(&cluster.client(at), &alice).await.context("after kill -9")?;
    }
    act_as_root(&mut cluster, 0).await?;
    let new_member = cluster.grow(0, false).await?;
    let alice = sign_in(&cluster, new_member, ALICE).await?;
    check_permissions(&cluster.client(new_member), &alice).await.context("on a new member")?;
    // A new etcd member does not know the tokens that were issued before it joined.
    act_as_root(&mut cluster, new_member).await?;
    let revision = cluster.wait_equal().await?;
    ctx.note(format!("equal at revision {revision}"));
    Ok(Verdict::Passed)
}
