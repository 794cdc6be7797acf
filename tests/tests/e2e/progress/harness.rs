//! Checks the faults themselves. A fault without an effect would let the other cases pass.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{CASE_ADDRESS, CLIENT_PORT, NetworkHost, PEER_PORT, Packets};
use tests::ctl::Ctl;

use super::spec;

/// How long a request waits that must get no response.
const SILENCE: Duration = Duration::from_secs(1);

pub async fn faults_hit_only_their_packets(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = spec(&ctx, ctx.subject, 1).start().await?;
    let (server, mut other) = (cluster.hosts(&[0])?, NetworkHost::new()?);
    let (near, far) = (cluster.client(0), other.client(&cluster.members[0].target())?);
    let of_other = Packets::between(&[other.address], &server);
    let ctl = Ctl::instarctl()?.at(&cluster.members[0].address);

    cluster.drop_packets(&of_other.clone().on_port(PEER_PORT))?;
    far.put("key", "value").await?;
    ensure!(cluster.dropped_packets()? == 0);
    cluster.drop_packets(&of_other.clone().on_port(CLIENT_PORT))?;
    ensure!(within(SILENCE, far.get("key")).await.is_err());
    ensure!(!ctl.on(&other)?.run("get key").await?.succeeded());
    ctl.with_long_timeouts().succeeds("get key").await?;
    ensure!(cluster.dropped_packets()? > 0);
    cluster.heal()?;
    ctl.with_long_timeouts().on(&other)?.succeeds("get key").await?;

    let large = "v".repeat(100_000);
    cluster.drop_packets(&Packets::one_way(&[CASE_ADDRESS], &server).larger_than(1_400))?;
    near.put("key", "small").await?;
    ensure!(within(SILENCE, near.put("key", &large)).await.is_err());
    cluster.heal()?;
    cluster.drop_packets(&of_other.percent(20))?;
    far.put("key", &large).await?;
    ensure!(cluster.dropped_packets()? > 0);
    cluster.limit_rate(server[0], 80_000, Duration::from_secs(4))?;
    ensure!(within(SILENCE, cluster.client(0).put("key", &large)).await.is_err());
    cluster.heal()?;

    // After a kill, the request would fail at once.
    near.put("key", "last").await?;
    cluster.members[0].power_off()?;
    ensure!(tokio::time::timeout(SILENCE, near.get("key")).await.is_err());
    cluster.members[0].power_on()?;
    cluster.members[0].start().await?;
    ensure!(cluster.client(0).get("key").await?.count == 1);
    other.power_off()?;
    ensure!(within(SILENCE, far.get("key")).await.is_err());
    Ok(Verdict::Passed)
}
