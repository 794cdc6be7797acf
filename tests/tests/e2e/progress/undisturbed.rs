//! Networks that are bad but deliver. No check of progress may act on them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{PEER_PORT, Packets};
use tests::needs_instar;

use super::{ATTEMPT_TIMEOUT, CANNOT_COMMIT, REDIALS, random_text, roles, spec};

/// Each entry takes longer than the time that a connection may make no progress.
pub async fn slow_link_is_not_redialled(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let [leader, slow, _] = roles(&cluster).await?;
    cluster.limit_rate(cluster.hosts(&[slow])?[0], 4_000_000, Duration::from_secs(4))?;
    for number in 0..8 {
        cluster.client(leader).put(&format!("large/{number}"), &random_text(1_400_000)).await?;
    }
    let client = cluster.client(slow);
    cluster.members[slow].retry_until_ok(async || client.get("other").await).await?;
    ensure!(!cluster.members[leader].log().contains(REDIALS), "the leader has dialled again");
    ensure!(!cluster.members[slow].log().contains("sending clients"), "clients were sent away");
    Ok(Verdict::Passed)
}

/// Lost heartbeats can cause an election in any version, so this checks the reason.
pub async fn packet_loss_deposes_no_leader(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let hosts = cluster.hosts(&[0, 1, 2])?;
    let first_term = cluster.client(0).status().await?.raft_term;
    cluster.drop_packets(&Packets::between(&hosts, &hosts).on_port(PEER_PORT).percent(20))?;
    let (began, mut written) = (Instant::now(), 0);
    for at in (0..3).cycle().take_while(|_| began.elapsed() < Duration::from_secs(60)) {
        let client = cluster.client(at);
        written += u32::from(within(ATTEMPT_TIMEOUT, client.put("key", "value")).await.is_ok());
    }
    let elections = cluster.client(0).status().await?.raft_term - first_term;
    ctx.note(format!("{written} puts, {elections} elections"));
    ensure!(written > 0 && cluster.dropped_packets()? > 0);
    for member in &cluster.members {
        ensure!(!member.log().contains(CANNOT_COMMIT), "{} has stepped down", member.name);
    }
    Ok(Verdict::Passed)
}
