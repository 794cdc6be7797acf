//! Users, roles and passwords survive a backup and a migration, from etcd to Instar and back.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::{needs_etcd, needs_instar};

use super::{ALICE, ROOT, check_permissions, enable_auth, user_add};
use crate::migration::migrate;
use crate::restore::{etcdctl, migrate_arguments, restored};

const AS_ROOT: &str = "--user=root:root's";

/// A cluster's users, roles and permissions.
#[derive(Debug, PartialEq)]
struct AuthState {
    is_enabled: bool,
    revision: u64,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<Permission>)>,
}

impl AuthState {
    async fn read(root: &Client) -> Result<Self> {
        let mut auth = root.auth.clone();
        let status = auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner();
        let (mut users, mut roles) = (Vec::new(), Vec::new());
        for name in auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
            let user = auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?;
            users.push((name, user.into_inner().roles));
        }
        for role in auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
            let found = auth.role_get(pb::AuthRoleGetRequest { role: role.clone() }).await?;
            roles.push((role, found.into_inner().perm));
        }
        let (is_enabled, revision) = (status.enabled, status.auth_revision);
        Ok(Self { is_enabled, revision, users, roles })
    }
}

/// Saves a backup of `from`, restores it as a new cluster, and checks that the same users can
/// authenticate there.
async fn back_up_and_restore(
    from: &Cluster,
    to: Program,
    members: usize,
    directory: &Path,
) -> Result<Cluster> {
    let backup = directory.with_extension("db");
    let path = backup.display().to_string();
    etcdctl(from, &["snapshot", "save", &path, AS_ROOT]).await?;
    let destination = restored(to, members, directory, &backup, &[]).await?;
    let expected = AuthState::read(&from.client(0).as_user(ROOT.0, ROOT.1).await?).await?;
    ensure!(expected.is_enabled && expected.users.len() == 3, "{expected:?}");
    for at in 0..members {
        let client = destination.client(at);
        let found = AuthState::read(&client.as_user(ROOT.0, ROOT.1).await?).await?;
        ensure!(found == expected, "expected {expected:?}, found {found:?}");
        check_permissions(&client, &client.authenticate(ALICE.0, ALICE.1).await?).await?;
    }
    Ok(destination)
}

/// With authentication on, restores etcd's backup as Instar, Instar's backup as etcd, and that
/// cluster's backup as Instar again.
pub async fn backups_keep_users(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let directory = |name: &str| ctx.directory.join(name);
    let etcd = ClusterSpec::new(Program::Etcd, 1, &directory("etcd")).start().await?;
    enable_auth(&etcd.client(0)).await?;
    let subject = back_up_and_restore(&etcd, ctx.subject, 3, &directory("here"))
        .await
        .context("from etcd")?;
    let root = subject.client(1).as_user(ROOT.0, ROOT.1).await?;
    // Changes made in Instar must reach etcd too.
    super::change_password((ALICE.0, "another")).send(&root).await?;
    super::change_password(ALICE).send(&root).await?;
    let back = back_up_and_restore(&subject, Program::Etcd, 1, &directory("back"))
        .await
        .context("to etcd")?;
    back_up_and_restore(&back, ctx.subject, 1, &directory("again"))
        .await
        .context("back from etcd")?;
    Ok(Verdict::Passed)
}

/// A migration copies users. With `--follow-auth=false` it does not change them later, and warns.
pub async fn migration_keeps_users(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx, "migration creates Instar data directories");
    let etcd = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("etcd")).start().await?;
    enable_auth(&etcd.client(0)).await?;
    let root = etcd.client(0).as_user(ROOT.0, ROOT.1).await?;
    let write = async || {
        root.put("k", "replayed").await?;
        Ok::<(), anyhow::Error>(())
    };
    let destination = ctx.directory.join("first");
    let (first, output) = migrate(&etcd, &destination, &[AS_ROOT], write).await?;
    ensure!(!output.contains("Users or roles"), "{output}");
    let client = first.client(0);
    let found = client.as_user(ROOT.0, ROOT.1).await?.get("k").await?.kvs;
    ensure!(found.len() == 1 && found[0].value == "replayed", "{found:?}");
    check_permissions(&client, &client.authenticate(ALICE.0, ALICE.1).await?).await?;

    let add = async || {
        user_add(("carol", "hers")).send(&root).await?;
        Ok::<(), anyhow::Error>(())
    };
    let destination = ctx.directory.join("second");
    let (second, output) =
        migrate(&etcd, &destination, &[AS_ROOT, "--follow-auth=false"], add).await?;
    ensure!(output.contains("Users or roles of the old cluster have changed"), "{output}");
    let client = second.client(0);
    user_add(("carol", "another")).send(&client.as_user(ROOT.0, ROOT.1).await?).await?;
    let resume = Ctl::instarctl()?.flags(&migrate_arguments(&etcd, &second, false));
    resume.succeeds(&[AS_ROOT, "--follow-auth=false"]).await?;
    client.authenticate("carol", "another").await?;
    resume.succeeds(&[AS_ROOT]).await?;
    client.authenticate("carol", "hers").await?;
    Ok(Verdict::Passed)
}
