//! `--leader-priority`.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::load::Ledger;
use tests::needs_instar;

use super::{in_zones, wait_for_leader};

const HANDED_OVER: &str = "transferred leadership to a member of higher priority";

pub async fn leader_goes_home_unless_an_operator_has_moved_it(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = in_zones(&ctx, &["a", "b", "c"])?;
    cluster.start_all().await?;
    wait_for_leader(&cluster, &[0]).await?;
    cluster.members[0].terminate().await?;
    wait_for_leader(&cluster, &[1]).await?;

    let ledger = Ledger::start("home", &cluster.addresses()[1..], 4);
    cluster.members[0].start().await?;
    wait_for_leader(&cluster, &[0]).await?;
    cluster.members[1].wait_logged(HANDED_OVER).await?;
    ledger.wait_progress(50).await?;
    let tally = ledger.stop_and_audit(&cluster.client(0)).await?;
    ensure!(tally.unknown == 0, "requests failed during the handover: {tally:?}");

    // A lease outlasts the time after which a leader would hand over, by the cluster's own clock.
    let client = cluster.client(0);
    client.move_leader(cluster.id(0, 2).await?).await?;
    let (term, lease) = (client.status().await?.raft_term, client.grant(0, 8).await?.id);
    let has_expired = async || Ok(client.time_to_live(lease).await?.ttl < 0);
    tests::wait::until("the lease expires", has_expired).await?;
    ensure!(client.status().await?.raft_term == term, "the operator's choice was undone");
    // The choice ends with its leader.
    cluster.members[2].kill();
    wait_for_leader(&cluster, &[0]).await?;
    Ok(Verdict::Passed)
}

pub async fn leader_stays_while_the_preferred_one_misses_a_voter(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = in_zones(&ctx, &["a", "b", "c"])?;
    cluster.start_all().await?;
    cluster.members[0].terminate().await?;
    wait_for_leader(&cluster, &[1]).await?;
    cluster.set_cut(0, 2, true)?;
    cluster.set_cut(2, 0, true)?;
    cluster.members[0].start().await?;

    // A lease outlasts the time after which a leader would hand over, by the cluster's own clock.
    let client = cluster.client(2);
    let lease = client.grant(0, 7).await?.id;
    let has_expired = async || Ok(client.time_to_live(lease).await?.ttl < 0);
    tests::wait::until("the lease expires", has_expired).await?;
    ensure!(!cluster.members[1].log().contains(HANDED_OVER), "a voter has lost its leader");
    cluster.heal()?;
    wait_for_leader(&cluster, &[0]).await?;
    Ok(Verdict::Passed)
}
