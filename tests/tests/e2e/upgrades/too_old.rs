//! The current version shares no cluster with a release before the previous one, but opens its data.

use std::time::Duration;

use anyhow::{Result, ensure};
use instar_config::Environment;
use tests::case::{TestContext, Verdict};
use tests::cluster::Member;
use tests::ctl::{Ctl, text};
use tests::wait::eventually;

use super::version::Version::{Current, Released};
use super::version::{copy_directory, must_end_equal, plan, status};

const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const WAY_FORWARD: &str = "stop all members and start them all with this release";

async fn must_exit(member: &mut Member) -> Result<()> {
    Current.install(member)?;
    member.spawn()?;
    member.wait_exit(EXIT_TIMEOUT).await?;
    ensure!(member.log().contains(WAY_FORWARD), "{}", member.log());
    Ok(())
}

pub async fn member_exits_beside_a_peer_that_is_too_old(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = Released.prepare(&plan(&ctx, 3, "cluster"))?;
    cluster.start_all().await?;
    cluster.client(0).put("before", "").await?;
    cluster.wait_equal().await?;
    let (member, copy) = (&mut cluster.members[0], ctx.directory.join("copy"));
    member.terminate().await?;
    copy_directory(&member.data_directory, &copy).await?;
    must_exit(member).await?;
    Ctl::new("diff").succeeds(&["-r", &text(&member.data_directory), &text(&copy)]).await?;
    Released.install(member)?;
    member.start().await?;

    let joining = cluster.add(1, true).await?;
    let member = &mut cluster.members[joining];
    must_exit(member).await?;
    ensure!(!member.data_directory.join("member").exists(), "it has created its files");
    Ok(Verdict::Passed)
}

pub async fn cluster_that_is_replaced_at_once_waits_for_its_last_voter(
    ctx: TestContext,
) -> Result<Verdict> {
    let mut cluster = Released.prepare(&plan(&ctx, 3, "cluster"))?;
    cluster.start_all().await?;
    cluster.client(0).put("before", "").await?;
    cluster.wait_equal().await?;
    cluster.kill_all();
    for member in &mut cluster.members[..2] {
        Current.install(member)?;
        member.spawn()?;
    }
    cluster.wait_ready().await?;
    let ctl = Current.ctl(&cluster.members[0])?.with_long_timeouts();
    ctl.succeeds("put meanwhile served").await?;
    ctl.fails("module install counter", "member m2").await?;

    cluster.members[2].spawn()?;
    cluster.members[0].wait_logged(WAY_FORWARD).await?;
    ctl.succeeds("put beside rejected").await?;
    cluster.members[2].kill();
    Current.install(&mut cluster.members[2])?;
    cluster.members[2].start().await?;
    let has_left = async || {
        let status = status(&cluster.members[0]).await?;
        ensure!(status["environment"] == Environment::PREVIOUS.name(), "{status}");
        Ok(())
    };
    eventually("the cluster leaves the release's environment", has_left).await?;
    ctl.succeeds("module install counter").await?;
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}
