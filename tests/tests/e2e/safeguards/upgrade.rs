//! Settings that members must agree on: the execution environment, and whether uploads are allowed.

use std::net::TcpListener;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Member};
use tests::ctl::Ctl;
use tests::needs_instar;

use super::component_file;
use crate::metrics::metric;

/// A majority of a new cluster finalises before it serves its first client. The last member catches
/// up later.
pub async fn new_cluster_starts_finalised(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).prepare()?;
    for member in &mut cluster.members[..2] {
        member.spawn()?;
    }
    cluster.wait_ready().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let status = ctl.json("upgrade status -w json").await?;
    ensure!(status["environment"] == "instar/13" && status["finalised"] == true, "{status}");
    ensure!(status["complete"] == true && status["architecture"] == "", "{status}");
    let mut members = status["members"].as_array().into_iter().flatten();
    ensure!(members.any(|it| it["name"] == "m2" && it["reachable"] == false), "{status}");

    cluster.members[2].start().await?;
    let late = Ctl::instarctl()?.of(&cluster.members[2]);
    let again = late.succeeds(&["upgrade", "finalise"]).await?;
    ensure!(again.starts_with("environment: instar/13, finalised"), "{again}");
    late.doctor_says("ok    the upgrade to instar/13 is finalised").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The server does not treat an IPv4-mapped address as loopback. This gives the test a member that
/// counts as public but is unreachable from other hosts.
const MAPPED_LOOPBACK: &str = "[::ffff:127.0.0.1]";

/// Makes a member deny uploads, unless this host lacks IPv6.
pub fn make_public(member: &mut Member) -> bool {
    let has_ipv6 = TcpListener::bind(format!("{MAPPED_LOOPBACK}:0")).is_ok();
    let listens = |flag: &&mut String| has_ipv6 && flag.starts_with("--listen-client-urls=");
    for flag in member.flags.iter_mut().filter(listens) {
        *flag = flag.replace("127.0.0.1", MAPPED_LOOPBACK);
    }
    has_ipv6
}

pub async fn loopback_member_does_not_enable_uploads(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 2, &ctx.directory).prepare()?;
    if !make_public(&mut cluster.members[1]) {
        return Ok(Verdict::Skipped("IPv6 is not available".to_owned()));
    }
    cluster.start_all().await?;
    let module = component_file(&ctx.directory, "hostile", ::modules::HOSTILE)?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    ctl.fails(&["module", "put", &module], "denied by m1").await?;
    ctl.fails(&["machine", "put", "--built-in"], "denied by m1").await?;
    ctl.doctor_says("MEND  members disagree about uploads").await?;
    for member in &mut cluster.members {
        member.wait_logged("members disagree about uploads").await?;
        ensure!(metric(&member.address, "instar_upload_disagreement").await? == 1.0);
    }

    // The flag allows uploads through this member, but the disagreement is still reported.
    cluster.members[0].kill();
    cluster.members[0].flags.push("--machine-upgrades".to_owned());
    cluster.members[0].start().await?;
    ctl.succeeds(&["module", "put", &module]).await?;
    ctl.doctor_says("MEND  members disagree about uploads").await?;
    Ok(Verdict::Passed)
}
