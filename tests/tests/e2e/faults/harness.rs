//! Tests of the fault harness itself: a fault that has no effect would let every other test pass.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Fsync, Program, Shape};

const DELAY: Duration = Duration::from_millis(100);

/// Asserts only lower bounds on durations, which also hold on a busy host.
pub async fn disk_and_link_faults_take_effect(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(Program::Instar, 2, &ctx.directory).flag("election-timeout", 1_000);
    let mut cluster = plan.with_links().with_disks().start().await?;
    let client = cluster.client(0);
    let put = async |member: &tests::cluster::Member| {
        let started = Instant::now();
        member.retry_until_ok(async || client.put("key", "value").await).await?;
        anyhow::Ok(started.elapsed())
    };
    put(&cluster.members[0]).await?;

    cluster.shape_all(Shape::round_trip(DELAY))?;
    ensure!(put(&cluster.members[0]).await? >= DELAY, "a put was faster than the link");
    cluster.shape_all(Shape::default())?;

    // The setting persists across a restart.
    cluster.members[1].set_fsync(Fsync::Slow(DELAY))?;
    cluster.members[1].restart_with(&Program::Instar.binary()?).await?;
    put(&cluster.members[0]).await?;
    // The preloaded library counts whole milliseconds.
    let took = put(&cluster.members[0]).await? + Duration::from_millis(1);
    ensure!(took >= DELAY, "a put was faster than fsync");

    cluster.members[1].set_fsync(Fsync::Hung)?;
    let hung = tokio::time::timeout(5 * DELAY, client.put("key", "hung")).await;
    ensure!(!matches!(hung, Ok(Ok(_))), "a put was acknowledged while fsync hung");
    cluster.members[1].set_fsync(Fsync::Normal)?;
    put(&cluster.members[0]).await?;
    Ok(Verdict::Passed)
}
