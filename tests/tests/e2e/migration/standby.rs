//! A standby follows writes, compactions and users through leader changes and a crash of the command.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, Program};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::{needs_etcd, needs_instar};

use super::process::Migration;
use super::{revision, writes};
use crate::restore::{Content, restored};

const FIRST_USERS: &str = "user add root:secret,user add a:one,user add b:one,user add c --no-password,\
    role add r,role add s,role grant-permission r read k,role grant-permission r read l,user grant-role a s";
const LATER_USERS: &str = "user delete a,user add a:two,user delete b,user delete c,user add c:two,\
    role delete s,role revoke-permission r l,role grant-permission r write k,user grant-role a r,auth enable";

pub async fn etcd_is_a_standby_of_instar(ctx: TestContext) -> Result<Verdict> {
    run(ctx, Program::Instar, Program::Etcd).await
}

pub async fn instar_is_a_standby_of_etcd(ctx: TestContext) -> Result<Verdict> {
    run(ctx, Program::Etcd, Program::Instar).await
}

pub fn endpoints(cluster: &Cluster, scheme: &str) -> String {
    Vec::from_iter(cluster.members.iter().map(|it| format!("{scheme}://{}", it.address))).join(",")
}

async fn run(ctx: TestContext, from: Program, to: Program) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let spec = ClusterSpec::new(from, 3, &ctx.directory.join("old")).flag("bcrypt-cost", 4);
    let mut old = spec.start().await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts().as_user("root", "secret");
    let (on_old, backup) = (ctl.at(&endpoints(&old, "http")), ctx.directory.join("backup.db"));
    for command in FIRST_USERS.split(',') {
        on_old.succeeds(command).await?;
    }
    ctl.at(&old.members[0].address).save(&backup).await?;
    let mut new = restored(to, 3, &ctx.directory.join("new"), &backup, &[]).await?;
    let migrate =
        on_old.flags(&["migrate", "--follow-auth", "--verify-every=1s", &endpoints(&new, "http")]);
    let clients = Vec::from_iter(old.members.iter().map(Member::client));
    let disturbed = async {
        let mut migration = Migration::start(&migrate)?;
        migration.expect_line("HashKV matches at").await?;
        migration.child.kill().await?;
        let mut migration = Migration::start(&migrate)?;
        migration.expect_line("To switch over").await?;
        let compacted = revision(&new.client(0)).await?;
        clients[0].compact(compacted).await?;
        let is_compacted =
            async || Ok(new.client(0).hash_kv(0).await?.compact_revision == compacted);
        until("the standby is compacted", is_compacted).await?;
        // Each connection and each leader is lost at least once.
        for member in old.members.iter_mut().chain(&mut new.members) {
            member.kill();
            member.start().await?;
        }
        for command in LATER_USERS.split(',') {
            on_old.succeeds(command).await?;
        }
        anyhow::Ok(migration)
    };
    writes::during(&clients, ctx.seed, disturbed).await?.finish().await?;

    let content =
        async |it: &Cluster| Content::of(&it.client(0).as_user("root", "secret").await?, 0).await;
    content(&new).await?.must_equal(&content(&old).await?)?;
    for command in ["user list", "role list", "user get a", "role get r"] {
        let found = ctl.at(&new.members[0].address).succeeds(command).await?;
        ensure!(found == on_old.succeeds(command).await?, "{command}: {found}");
    }
    new.client(0).authenticate("c", "two").await?;
    new.client(0).as_user("a", "two").await?.put("k", "").await?;
    old.client(0).as_user("root", "secret").await?.put("other", "").await?;
    migrate.fails("--until-level", "the new cluster is promoted").await?;
    Ok(Verdict::Passed)
}
