//! Instar does not take over etcd 3.4. These cases follow the advice that its users get instead,
//! except for `migrate`, which has its own cases.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::Program;
use tests::ctl::Ctl;
use tests::etcd::Release;

use super::access::Sessions;
use super::facts::{Facts, PAST, alice_must_be_confined, populate};
use super::rehearsal::rehearse;
use super::{doctor_prints, etcd, is_forwarded, must_be_refused, replace_all, server, without};
use crate::restore::{AS_ROOT, Content, restored};

const ADVICE: &str = "upgrade it to 3.5 or move its data with `instarctl migrate`";

/// Builds the server before the other cases run, as `older_etcd_releases_build` does.
pub async fn etcd_3_4_builds(_: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let printed = Ctl::new(server(Release::V3_4)?).succeeds("--version").await?;
    ensure!(printed.starts_with("etcd Version: 3.4."), "{printed}");
    Ok(Verdict::Passed)
}

pub async fn etcd_3_4_is_refused_until_it_is_upgraded(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = [Release::V3_4, Release::V3_5].into_iter().find_map(without) {
        return Ok(skipped);
    }
    let spec = etcd(Release::V3_4, 3, &ctx.directory)?.flag("snapshot-count", 25);
    let mut cluster = spec.start().await?;
    cluster.members[0].wait_logged("enabled capabilities for version 3.4").await?;
    populate(&cluster.client(0)).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    let before = Content::of(&cluster.client(0), PAST).await?;
    let as_root = [AS_ROOT.to_owned()];

    let member = &mut cluster.members[0];
    let advice = ["MEND  take-over: m0 runs etcd 3.4.", "upgrade to 3.5 first, or use `instarctl"];
    let printed = doctor_prints(member, &as_root, &advice).await?;
    ensure!(!printed.contains("take-over: next") && !printed.contains("AuthStatus"), "{printed}");
    let rehearsal = rehearse(&ctx, member, &format!("--for=0s {AS_ROOT}"))?;
    let printed = rehearsal.run(&[""; 0]).await?.stdout;
    ensure!(printed.contains(ADVICE) && printed.contains("Verdict: failed"), "{printed}");
    member.terminate().await?;
    must_be_refused(member, "the data belongs to etcd 3.4").await?;
    ensure!(member.log().contains(ADVICE), "{}", member.log());
    member.restart_with(&server(Release::V3_4)?).await?;

    for member in &mut cluster.members {
        member.restart_with(&server(Release::V3_5)?).await?;
    }
    for member in &mut cluster.members {
        member.wait_logged(r#""cluster-version":"3.5"#).await?;
        is_forwarded(member).await?;
    }
    let steps = ["ok    take-over: m0 runs etcd 3.5.", "take-over: next", "authentication is on"];
    doctor_prints(&cluster.members[0], &as_root, &steps).await?;
    let upgraded = Facts::of(&mut cluster.members[0]).await?;
    upgraded.content.must_equal(&before).context("after the upgrade")?;
    replace_all(&mut cluster).await?;
    upgraded.must_be_in(&mut cluster).await?;
    alice_must_be_confined(&cluster.members[0]).await?;
    Ok(Verdict::Passed)
}

/// etcd 3.4 has no `etcdutl`: its `etcdctl` restores a backup.
pub async fn backups_move_from_etcd_3_4_and_back(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without(Release::V3_4) {
        return Ok(skipped);
    }
    let mut old = etcd(Release::V3_4, 1, &ctx.directory.join("old"))?.start().await?;
    populate(&old.client(0)).await?;
    let _old_sessions = Sessions::enable(&mut old).await?;
    let ctl = Ctl::instarctl()?.flags(AS_ROOT);
    let backup = ctx.directory.join("backup.db");
    ctl.of(&old.members[0]).save(&backup).await?;

    let mut new = restored(Program::Instar, 1, &ctx.directory.join("new"), &backup, &[]).await?;
    let _new_sessions = Sessions::start(&mut new);
    let found = Facts::of(&mut new.members[0]).await?.content;
    found.must_equal(&Content::of(&old.client(0), PAST).await?).context("on Instar")?;
    alice_must_be_confined(&new.members[0]).await?;
    ctl.of(&new.members[0]).save(&backup).await?;

    let mut back = etcd(Release::V3_4, 1, &ctx.directory.join("back"))?.prepare()?;
    let etcdctl = Ctl::new(Release::V3_4.etcdctl().map_err(anyhow::Error::msg)?);
    etcdctl.restore(&back, &backup, &[]).await?;
    back.start_all().await?;
    let _back_sessions = Sessions::start(&mut back);
    is_forwarded(&mut back.members[0]).await?;
    let found = Content::of(&back.client(0), PAST).await?;
    found.must_equal(&Content::of(&new.client(0), PAST).await?).context("back on etcd")?;
    // etcd skips the entries up to the index in its database, so a write shows that the index is right.
    alice_must_be_confined(&back.members[0]).await?;
    Ok(Verdict::Passed)
}
