//! `migrate` with etcd 3.4, which lacks AuthStatus and does not hash the revision of its compaction.

use anyhow::{Result, ensure};
use proto::etcdserverpb::alarm_request::AlarmAction;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, Program};
use tests::ctl::{Ctl, ROOT};
use tests::etcd::Release;
use tests::wait::until;

use super::process::Migration;
use super::standby::endpoints;
use super::{migrate, revision, writes};
use crate::restore::{AS_ROOT, Content, migrate_arguments, restored};
use crate::takeover::facts::{ALICE, PAST, alice_must_be_confined, populate, set_alarm};
use crate::takeover::{etcd, without};

const SWITCH: &str = "Switch the clients over ";
const USERS_CHANGED: &str = "Users or roles of the old cluster have changed";

fn resume(old: &Cluster, new: &Cluster) -> Result<Ctl> {
    Ok(Ctl::instarctl()?.with_long_timeouts().flags(&migrate_arguments(old, new, false)))
}

async fn content_as_root(cluster: &Cluster) -> Result<Content> {
    Content::of(&cluster.client(0).as_user(ROOT.0, ROOT.1).await?, 0).await
}

/// Authentication is off, and there is no user at first.
pub async fn etcd_3_4_is_migrated(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let old = etcd(Release::V3_4, 1, &ctx.directory.join("old"))?.start().await?;
    let client = old.client(0);
    let past = super::write_history(&client).await?;
    let write = async || Ok(client.put_leased("later", 1).await.map(drop)?);
    let (new, printed) = migrate(&old, &ctx.directory.join("new"), &[], write).await?;
    ensure!(printed.contains(SWITCH) && !printed.contains(USERS_CHANGED), "{printed}");
    Content::of(&new.client(0), past).await?.must_equal(&Content::of(&client, past).await?)?;

    // Auto-compaction leaves an idle cluster like this.
    client.put("last", "").await?;
    resume(&old, &new)?.succeeds(&[""; 0]).await?;
    client.compact(revision(&client).await?).await?;
    client.add_user(ALICE.0, ALICE.1).await?;
    let printed = resume(&old, &new)?.succeeds("--follow-auth=false").await?;
    ensure!(printed.contains(SWITCH) && printed.contains(USERS_CHANGED), "{printed}");
    Content::of(&new.client(0), 0).await?.must_equal(&Content::of(&client, 0).await?)?;

    set_alarm(&new.client(0), AlarmAction::Activate, 1).await?;
    resume(&old, &new)?.fails(&[""; 0], "has the alarm NOSPACE").await?;
    set_alarm(&new.client(0), AlarmAction::Deactivate, 1).await?;

    // Only a value differs, at a revision that has no hash.
    client.put("last", "old").await?;
    new.client(0).put("last", "new").await?;
    client.compact(revision(&client).await?).await?;
    resume(&old, &new)?.fails(&[""; 0], "the keys differ at revision").await?;
    Ok(Verdict::Passed)
}

/// Neither `auth enable` nor a new password changes what etcd 3.4 lists of its users and roles.
pub async fn etcd_3_4_is_migrated_with_its_users(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let old = etcd(Release::V3_4, 1, &ctx.directory.join("old"))?.start().await?;
    populate(&old.client(0)).await?;
    old.client(0).add_user(ROOT.0, ROOT.1).await?;
    let on_old = Ctl::instarctl()?.of(&old.members[0]).flags(AS_ROOT);
    let enable = async || on_old.succeeds("auth enable").await.map(drop);
    let unfollowed = [AS_ROOT, "--follow-auth=false"];
    let (_, printed) = migrate(&old, &ctx.directory.join("early"), &unfollowed, enable).await?;
    ensure!(printed.contains(SWITCH) && printed.contains(USERS_CHANGED), "{printed}");

    let write = async || on_old.succeeds("put later value").await.map(drop);
    let (new, printed) = migrate(&old, &ctx.directory.join("new"), &[AS_ROOT], write).await?;
    ensure!(printed.contains(SWITCH) && !printed.contains(USERS_CHANGED), "{printed}");
    content_as_root(&new).await?.must_equal(&content_as_root(&old).await?)?;

    on_old.with_input("changed\n").succeeds("user passwd alice --interactive=false").await?;
    let again = resume(&old, &new)?.flags(AS_ROOT);
    let printed = again.succeeds("--follow-auth=false").await?;
    ensure!(printed.contains(USERS_CHANGED), "{printed}");
    new.client(0).authenticate(ALICE.0, ALICE.1).await?;
    again.succeeds(&[""; 0]).await?;
    new.client(0).authenticate(ALICE.0, "changed").await?;

    let flags = [AS_ROOT, "--drop-auth"];
    let (open, _) = migrate(&old, &ctx.directory.join("open"), &flags, write).await?;
    Content::of(&open.client(0), 0).await?.must_equal(&content_as_root(&old).await?)?;
    Ok(Verdict::Passed)
}

/// Follows random writes, compactions, restarts and `auth enable`.
pub async fn instar_is_a_standby_of_etcd_3_4(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let mut old = etcd(Release::V3_4, 3, &ctx.directory.join("old"))?.start().await?;
    populate(&old.client(0)).await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts().flags(AS_ROOT);
    let backup = ctx.directory.join("backup.db");
    ctl.at(&old.members[0].address).save(&backup).await?;
    let new = restored(Program::Instar, 1, &ctx.directory.join("new"), &backup, &[]).await?;
    let on_old = ctl.at(&endpoints(&old, "http"));
    let migrate = ["migrate", "--follow-auth", "--verify-every=1s", &new.members[0].address];
    let migrate = on_old.flags(&migrate);
    let clients = Vec::from_iter(old.members.iter().map(Member::client));
    let disturbed = async {
        let mut migration = Migration::start(&migrate)?;
        for member in &mut old.members {
            migration.expect_line("HashKV matches at").await?;
            member.client().compact(revision(&new.client(0)).await?).await?;
            member.kill();
            member.start().await?;
        }
        on_old.succeeds("user add root:secret").await?;
        on_old.succeeds("auth enable").await?;
        let is_enabled =
            async || anyhow::Ok(new.client(0).authenticate(ROOT.0, ROOT.1).await.is_ok());
        until("the standby has authentication on", is_enabled).await?;
        // etcd 3.4 now rejects the token that the command has.
        on_old.succeeds("auth disable").await?;
        until("the standby has authentication off", async || Ok(!is_enabled().await?)).await?;
        on_old.succeeds("auth enable").await?;
        until("the standby has authentication on again", is_enabled).await?;
        anyhow::Ok(migration)
    };
    writes::during(&clients, ctx.seed, disturbed).await?.finish().await?;
    content_as_root(&new).await?.must_equal(&content_as_root(&old).await?)?;
    alice_must_be_confined(&new.members[0]).await?;
    Ok(Verdict::Passed)
}

pub async fn etcd_3_4_is_a_standby_of_instar(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let old = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join("old")).start().await?;
    populate(&old.client(0)).await?;
    let on_old = Ctl::instarctl()?.of(&old.members[0]);
    let backup = ctx.directory.join("backup.db");
    on_old.save(&backup).await?;
    let mut new = etcd(Release::V3_4, 1, &ctx.directory.join("new"))?.prepare()?;
    let etcdctl = Ctl::new(Release::V3_4.etcdctl().map_err(anyhow::Error::msg)?);
    etcdctl.restore(&new, &backup, &[]).await?;
    new.start_all().await?;
    let migrate = on_old.flags(&["migrate", "--verify-every=1s", &new.members[0].address]);
    migrate.fails(&[""; 0], "cannot copy passwords to etcd 3.4").await?;

    let mut migration = Migration::start(&migrate.flags("--follow-auth=false"))?;
    let verified = migration.expect_line("HashKV matches at");
    writes::during(&[old.client(0)], ctx.seed, verified).await?;
    migration.finish().await?;
    let expected = Content::of(&old.client(0), PAST).await?;
    Content::of(&new.client(0), PAST).await?.must_equal(&expected)?;
    Ok(Verdict::Passed)
}
