//! Three zones with delayed links.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Shape};
use tests::ctl::Ctl;
use tests::load::Ledger;
use tests::needs_instar;
use tests::wait::eventually;
use tonic::metadata::MetadataValue;

use super::{in_zones, purge_log, wait_for_leader};

const ZONES: [&str; 4] = ["a", "b", "c", "c"];
const ROUND_TRIP: Duration = Duration::from_millis(20);
const SENT: &str = "finished sending the snapshot";

/// Waits until `doctor` prints a line that starts like this, and returns the rest of that line.
async fn doctor_line(cluster: &Cluster, at: usize, start: &str) -> Result<String> {
    let ctl = Ctl::instarctl()?.of(&cluster.members[at]);
    eventually(&format!("doctor says {start:?}"), async || {
        let output = ctl.run("doctor").await?.stdout;
        let rest = output.lines().find_map(|line| line.strip_prefix(start));
        rest.map(str::to_owned).with_context(|| output.clone())
    })
    .await
}

pub async fn cluster_survives_the_loss_and_return_of_a_zone(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = in_zones(&ctx, &ZONES[..3])?;
    cluster.shape_between(&ZONES[..3], Shape::round_trip(ROUND_TRIP))?;
    cluster.start_all().await?;
    wait_for_leader(&cluster, &[0]).await?;
    doctor_line(&cluster, 0, "ok    zone c: m2").await?;

    // The new replica's snapshot does not cross zones.
    purge_log(&cluster, 0).await?;
    let replica = cluster.add_replica(0, "c").await?;
    cluster.shape_between(&ZONES, Shape::round_trip(ROUND_TRIP))?;
    cluster.members[replica].start().await?;
    cluster.members[2].wait_logged(SENT).await?;
    ensure!(cluster.members[..2].iter().all(|member| !member.log().contains(SENT)));
    doctor_line(&cluster, replica, "ok    zone c: m2, m3 (replica)").await?;
    doctor_line(&cluster, replica, "ok    the quorum survives the loss of any one zone").await?;
    let measured = doctor_line(&cluster, 0, "ok    round trip between zones a and c: ").await?;
    let ms: f64 = measured.trim_end_matches(" ms").parse()?;
    ensure!(ms >= ROUND_TRIP.as_secs_f64() * 1e3, "the delay is not measured: {measured}");

    let ledger = Ledger::start("zones", &cluster.addresses(), 4);
    ledger.wait_progress(20).await?;
    cluster.isolate(0)?;
    cluster.members[0].pause()?;
    wait_for_leader(&cluster, &[1]).await?;
    ledger.wait_progress(20).await?;
    doctor_line(&cluster, replica, "MEND  the loss of zone b would end the quorum").await?;
    purge_log(&cluster, 1).await?;

    // Zone a has no other member, and the quorum no voter to spare, so the leader sends it.
    cluster.heal()?;
    cluster.members[0].resume()?;
    wait_for_leader(&cluster, &[0]).await?;
    ensure!(cluster.members[1].log().contains(SENT), "the leader has sent no snapshot");
    ledger.wait_progress(20).await?;
    ledger.stop_and_audit(&cluster.client(replica)).await?;
    cluster.wait_equal().await?;
    check_transfer_rejects_no_read(&cluster).await?;
    Ok(Verdict::Passed)
}

/// The old leader knows no leader for a round trip, but must serve clients that require one.
async fn check_transfer_rejects_no_read(cluster: &Cluster) -> Result<()> {
    let (client, target) = (cluster.client(0), cluster.id(0, 2).await?);
    let reading = async {
        loop {
            let get =
                pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
            let mut request = tonic::Request::new(get);
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            if let Err(status) = client.kv.clone().range(request).await {
                return status;
            }
        }
    };
    tokio::select! {
        moved = client.move_leader(target) => moved.map(drop).context("the transfer failed"),
        status = reading => Err(status).context("a read failed during the transfer"),
    }
}
