//! Each kind of stream, on each member, under each way to withdraw access.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use instar_net::discovery::Tls;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::certificates::{Authority, REVOKED, write};
use tests::client::{Client, Token};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, ROOT, text};
use tests::differential::AuthCall;
use tests::needs_instar;
use tests::wait::{eventually, until};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Endpoint;

use super::streams::{self, BULK, ELECTION, Holder, KEY, KINDS, Kind, Opened, SECRET};

/// Both have their name as their password. Only the second may save a backup.
const USERS: [&str; 2] = ["reader", "keeper"];
const ROLE: &str = "reading";
const TOKEN_TTL: Duration = Duration::from_secs(6);
const END_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    EnabledAuthentication,
    DeletedUser,
    DeletedRole,
    RevokedRole,
    RevokedPermission,
    ChangedPassword,
    SignOut,
    RevokedCertificate,
    /// Tokens expire, and all that changes concerns other users, other tokens and other keys.
    Harmless,
}

impl Change {
    fn ends(self, kind: Kind) -> bool {
        match self {
            // A backup needs the root role, which cannot be deleted or lose a permission.
            Change::DeletedRole | Change::RevokedPermission => kind != Kind::Backup,
            other => other != Change::Harmless,
        }
    }
}

struct World {
    cluster: Cluster,
    has_authentication: bool,
    /// The CA, and the configuration with the certificate that will be revoked.
    tls: Option<(Authority, Tls)>,
}

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, members, &ctx.directory).flag("bcrypt-cost", 4)
}

fn permit(role: &str, key: &str, end: &str) -> AuthCall {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    let perm = Some(Permission { perm_type: 2, key, range_end });
    AuthCall::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

fn forbid(key: &str, end: &str) -> AuthCall {
    let (role, key, range_end) = (ROLE.into(), key.to_owned().into(), end.to_owned().into());
    AuthCall::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role, key, range_end })
}

fn grant(user: &str, role: &str) -> AuthCall {
    AuthCall::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn change_password(user: &str) -> AuthCall {
    let (name, password) = (user.into(), "another".into());
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    AuthCall::UserChangePassword(request)
}

fn add_role() -> AuthCall {
    AuthCall::RoleAdd(pb::AuthRoleAddRequest { name: ROLE.into() })
}

pub(super) async fn enable(client: &Client) -> Result<()> {
    client.add_user(ROOT.0, ROOT.1).await?;
    grant(ROOT.0, "root").send(client).await?;
    AuthCall::Enable(pb::AuthEnableRequest {}).send(client).await?;
    Ok(())
}

impl World {
    async fn start(ctx: &TestContext, spec: ClusterSpec, ctl: Ctl) -> Result<World> {
        let cluster = spec.start().await?;
        let file = ctx.directory.join("probe.wasm");
        std::fs::write(&file, modules::PROBE)?;
        let deploy = ctl.flags("module deploy --grant=/p/ --mount=/rpc/probe/");
        eventually("the module is active", async || {
            deploy.of(&cluster.members[0]).succeeds(&[text(&file)]).await
        })
        .await?;
        for number in 0..24 {
            cluster.client(0).put(&format!("{BULK}{number}"), &"x".repeat(1 << 19)).await?;
        }
        Ok(World { cluster, has_authentication: false, tls: None })
    }

    /// With a new token, which has neither expired nor an old auth revision.
    async fn root(&self, at: usize) -> Result<Client> {
        let client = self.cluster.client(at);
        Ok(if self.has_authentication { client.as_user(ROOT.0, ROOT.1).await? } else { client })
    }

    async fn enable(&mut self) -> Result<()> {
        self.has_authentication = true;
        enable(&self.cluster.client(0)).await
    }

    async fn send(&self, calls: impl IntoIterator<Item = AuthCall>) -> Result<()> {
        for call in calls {
            call.send(&self.root(0).await?).await.with_context(|| format!("{call:?}"))?;
        }
        Ok(())
    }

    async fn create_users(&self) -> Result<()> {
        let root = self.root(0).await?;
        let delete =
            |name: &str| AuthCall::UserDelete(pb::AuthUserDeleteRequest { name: name.into() });
        let delete_role = AuthCall::RoleDelete(pb::AuthRoleDeleteRequest { role: ROLE.into() });
        for call in [delete(USERS[0]), delete(USERS[1]), delete_role] {
            // An earlier change may have deleted it.
            drop(call.send(&root).await);
        }
        for user in USERS {
            let (name, password) = (user.into(), user.into());
            AuthCall::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() })
                .send(&root)
                .await?;
        }
        self.send([
            add_role(),
            permit(ROLE, "/", "0"),
            grant(USERS[0], ROLE),
            grant(USERS[1], "root"),
        ])
        .await
    }

    async fn holder(&self, at: usize, user: &str, lock: &str) -> Result<Holder> {
        let address = self.cluster.members[at].address.clone();
        let tls = self.tls.as_ref().map(|(_, tls)| tls.clone());
        let endpoint = match &tls {
            Some(tls) => tls.secure(Endpoint::from_shared(format!("https://{address}"))?)?,
            None => Endpoint::from_shared(format!("http://{address}"))?,
        };
        let token = if self.has_authentication {
            Some(self.cluster.client(at).authenticate(user, user).await?)
        } else {
            None
        };
        let metadata = token.as_deref().map_or_else(Token::default, Token::new);
        let client = Client::from_channel(endpoint.connect_lazy(), metadata);
        Ok(Holder { client, address, token, tls, lock: lock.to_owned() })
    }

    async fn apply(&mut self, change: Change, tokens: &[String]) -> Result<()> {
        let revoke = |user: &str, role: &str| {
            AuthCall::UserRevokeRole(pb::AuthUserRevokeRoleRequest {
                name: user.into(),
                role: role.into(),
            })
        };
        let delete =
            |name: &str| AuthCall::UserDelete(pb::AuthUserDeleteRequest { name: name.into() });
        match change {
            Change::EnabledAuthentication => self.enable().await?,
            Change::DeletedUser => self.send(USERS.map(delete)).await?,
            Change::DeletedRole => {
                self.send([AuthCall::RoleDelete(pb::AuthRoleDeleteRequest { role: ROLE.into() })])
                    .await?;
            }
            Change::RevokedRole => {
                self.send([revoke(USERS[0], ROLE), revoke(USERS[1], "root")]).await?
            }
            Change::RevokedPermission => self.send([forbid("/", "0")]).await?,
            Change::ChangedPassword => self.send(USERS.map(change_password)).await?,
            Change::SignOut => {
                for token in tokens {
                    self.cluster.client(0).with_token(token).sign_out().await?;
                }
            }
            Change::RevokedCertificate => {
                self.tls.as_ref().context("no TLS")?.0.revocations()?;
                // No new connection makes a member look at the list.
                for member in &mut self.cluster.members {
                    member.wait_logged("its certificate has been revoked").await?;
                }
            }
            Change::Harmless => {
                // Polling would renew the tokens.
                sleep(TOKEN_TTL + Duration::from_secs(1)).await;
                let expired = self.cluster.client(0).with_token(&tokens[0]).get(KEY).await;
                ensure!(expired.is_err_and(|status| status.code() == Code::Unauthenticated));
                for user in USERS {
                    self.cluster.client(0).as_user(user, user).await?.sign_out().await?;
                }
                self.root(0).await?.add_user("other", "other").await?;
                let calls = [grant("other", ROLE), change_password("other"), delete("other")];
                self.send(calls.into_iter().chain([permit(ROLE, "a", "b"), forbid("a", "b")]))
                    .await?;
            }
        }
        Ok(())
    }

    /// Opens every stream on every member, makes the change, and then gives the streams what they wait for.
    async fn check(&mut self, change: Change) -> Result<()> {
        self.create_users().await?;
        let root = self.root(0).await?;
        let lease = root.grant(0, 600).await?.id;
        root.put(KEY, "").await?;
        let leader = root.campaign(ELECTION, lease, "first").await?.leader;
        let (mut opened, mut tokens, mut locks) =
            (Vec::<(Kind, usize, Opened)>::new(), Vec::new(), Vec::new());
        for at in 0..self.cluster.members.len() {
            let lock = format!("/lock/{change:?}/{at}");
            locks.push(self.root(at).await?.lock(&lock, lease).await?.key);
            for kind in KINDS {
                let holder =
                    self.holder(at, USERS[usize::from(kind == Kind::Backup)], &lock).await?;
                tokens.extend(holder.token.clone());
                let stream = streams::open(kind, holder).await;
                opened.push((
                    kind,
                    at,
                    stream.with_context(|| format!("{kind:?} before {change:?}"))?,
                ));
            }
        }
        self.apply(change, &tokens).await?;
        let root = self.root(0).await?;
        root.put(KEY, SECRET).await?;
        root.proclaim(leader, SECRET).await?;
        for (at, key) in locks.iter().enumerate() {
            // This also shows that each member has applied the change.
            self.root(at).await?.unlock(key).await?;
        }
        for (kind, at, stream) in opened {
            let what = format!("{kind:?} on member {at} after {change:?}");
            let has_gone_on = timeout(END_TIMEOUT, stream).await.with_context(|| what.clone())?;
            ensure!(has_gone_on != change.ends(kind), "{what}: has gone on: {has_gone_on}");
        }
        self.root(0).await?.revoke(lease).await?;
        Ok(())
    }
}

pub async fn no_stream_outlives_its_permission(ctx: TestContext) -> Result<Verdict> {
    use Change::*;
    needs_instar!(ctx, "etcd checks a stream only when it begins");
    let mut world = World::start(&ctx, spec(&ctx, 3), Ctl::instarctl()?).await?;
    for change in [
        EnabledAuthentication,
        DeletedUser,
        DeletedRole,
        RevokedRole,
        RevokedPermission,
        ChangedPassword,
        SignOut,
    ] {
        world.check(change).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn no_stream_outlives_a_revoked_certificate(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd checks a certificate only in the handshake");
    let authority = Authority::new(&ctx.directory, "ca")?;
    let own = authority.sign("member", |_| {})?;
    let revoked = authority.sign("holder", |it| it.serial_number = Some(REVOKED.into()))?;
    let spec = spec(&ctx, 3).with_mutual_tls(&authority, &own)?;
    let spec = spec.flag("client-crl-file", authority.revoke(REVOKED + 1)?);
    let mut world =
        World::start(&ctx, spec, Ctl::instarctl()?.flags(&authority.flags(&own))).await?;
    let tls = authority.client_tls(&revoked)?;
    world.tls = Some((authority, tls));
    world.enable().await?;
    world.check(Change::RevokedCertificate).await?;
    Ok(Verdict::Passed)
}

pub async fn streams_outlive_tokens_and_other_changes(ctx: TestContext) -> Result<Verdict> {
    let spec = spec(&ctx, 1).flag("auth-token-ttl", TOKEN_TTL.as_secs());
    outlive(&ctx, spec).await
}

pub async fn streams_outlive_jwts_and_other_changes(ctx: TestContext) -> Result<Verdict> {
    let key = write(ctx.directory.join("jwt.key"), "a secret of all members")?;
    let options = format!("jwt,sign-method=HS256,priv-key={key},ttl={}s", TOKEN_TTL.as_secs());
    outlive(&ctx, spec(&ctx, 1).flag("auth-token", options)).await
}

async fn outlive(ctx: &TestContext, spec: ClusterSpec) -> Result<Verdict> {
    needs_instar!(ctx, "etcd has no sign-out");
    let mut world = World::start(ctx, spec, Ctl::instarctl()?).await?;
    world.enable().await?;
    world.check(Change::Harmless).await?;
    Ok(Verdict::Passed)
}

/// An idle watcher is cancelled too, with the reason. A permission of another role keeps a watcher.
pub async fn only_the_denied_watcher_is_cancelled(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd checks a watcher only when it is created");
    let cluster = spec(&ctx, 1).start().await?;
    let mut world = World { cluster, has_authentication: false, tls: None };
    world.create_users().await?;
    world.send([permit(ROLE, "/kept", "")]).await?;
    world.enable().await?;
    let mut reader = world.cluster.client(0).as_user(USERS[0], USERS[0]).await?;
    let requests =
        futures_util::stream::iter(["/lost", "/kept"].map(|key| streams::create(key.into())));
    let mut responses = reader.watch.watch(requests).await?.into_inner();
    let mut next =
        async || timeout(END_TIMEOUT, responses.message()).await??.context("the stream has ended");
    let (lost, kept) = (next().await?.watch_id, next().await?.watch_id);
    world.send([forbid("/", "0")]).await?;
    let cancelled = next().await?;
    ensure!(cancelled.canceled && cancelled.watch_id == lost, "{cancelled:?}");
    ensure!(cancelled.cancel_reason.ends_with("etcdserver: permission denied"), "{cancelled:?}");
    for key in ["/lost", "/kept"] {
        world.root(0).await?.put(key, "").await?;
    }
    let delivered = next().await?;
    ensure!(delivered.watch_id == kept && delivered.events.len() == 1, "{delivered:?}");
    Ok(Verdict::Passed)
}

/// A member that is paused during a sign-out must not write with the token before it has caught up.
pub async fn ended_tokens_stay_ended(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd has no sign-out");
    let mut cluster = spec(&ctx, 3).start().await?;
    let leader = cluster.leader().await?;
    enable(&cluster.client(0)).await?;
    let (lagging, client) = ((leader + 1) % 3, cluster.client(leader));
    let mut login = tonic::Request::new(pb::AuthenticateRequest {
        name: ROOT.0.into(),
        password: ROOT.1.into(),
    });
    login.metadata_mut().insert("instar-may-sign-out", "true".parse()?);
    let ended = client.auth.clone().authenticate(login).await?.into_inner().token;
    let kept = client.authenticate(ROOT.0, ROOT.1).await?;
    let late = cluster.client(lagging).with_token(&ended);
    late.put(KEY, "").await?;
    cluster.members[lagging].pause()?;
    eventually("the sign-out", async || Ok(client.with_token(&ended).sign_out().await?)).await?;
    let writing = tokio::spawn(async move { late.put(KEY, SECRET).await });
    cluster.members[lagging].resume()?;
    ensure!(writing.await?.is_err(), "a lagging member has accepted the token");
    let is_valid = async |cluster: &Cluster, at: usize, token: &str| {
        let client = cluster.client(at).with_token(token);
        eventually("a verdict", async || match client.get(KEY).await {
            Err(status) if status.code() != Code::Unauthenticated => Err(status.into()),
            read => Ok(read.is_ok()),
        })
        .await
    };
    // While one member keeps the time, a token is valid on those that have restarted.
    for at in 0..3 {
        cluster.members[at].kill();
        cluster.members[at].start().await?;
        until("the member has the time", async || is_valid(&cluster, at, &kept).await).await?;
        ensure!(!is_valid(&cluster, at, &ended).await?);
    }
    cluster.kill_all();
    cluster.start_all().await?;
    for at in 0..3 {
        ensure!(!is_valid(&cluster, at, &kept).await?, "its age is unknown");
    }
    Ok(Verdict::Passed)
}
