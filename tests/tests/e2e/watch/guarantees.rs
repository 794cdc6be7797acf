//! Checks etcd's six watch guarantees and the content of events. Watchers resume on other members
//! while members are killed, paused and partitioned, and history is compacted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Fault, POLL_INTERVAL};
use tonic::Status;

use super::load::{Intensity, WatchLoad};

/// The faults, and whether each hits the leader or a random member.
const FAULTS: [(Fault, bool); 7] = [
    (Fault::Kill, false),
    (Fault::Isolate, true),
    (Fault::Kill, true),
    (Fault::Pause, true),
    (Fault::Isolate, false),
    (Fault::BlockOutbound, true),
    (Fault::BlockInbound, false),
];
const INTENSITY: Intensity = Intensity {
    writers: 8,
    watchers: 9,
    write_pause: Duration::ZERO,
    poll_every: POLL_INTERVAL,
    large_value_bytes: 4_000,
};
/// Transactions acknowledged between two faults.
const WRITES_BETWEEN: u64 = 300;

pub async fn guarantees_hold_under_faults(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 500);
    let mut cluster = plan.with_links().start().await?;
    let addresses = cluster.addresses();
    let load = WatchLoad::start(&addresses, INTENSITY, ctx.seed);
    let compacted = inject_faults(&ctx, &mut cluster, &load).await?;
    let checked = load.finish(compacted).await.with_context(|| format!("seed {}", ctx.seed))?;
    cluster.wait_equal().await?;
    let was_tested = checked.sessions > INTENSITY.watchers && checked.progress_responses > 0;
    ensure!(was_tested, "no watch was resumed, or no progress was reported");
    ctx.note(format!("{checked:?}, seed {}", ctx.seed));
    Ok(Verdict::Passed)
}

/// Injects the faults, and returns the last compacted revision.
async fn inject_faults(ctx: &TestContext, cluster: &mut Cluster, load: &WatchLoad) -> Result<i64> {
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let mut compacted = 0;
    for _ in 0..ctx.scale {
        for (fault, hits_leader) in FAULTS {
            load.wait_written(WRITES_BETWEEN).await?;
            let at = if hits_leader { cluster.leader().await? } else { random.random_range(0..3) };
            cluster.inject_fault(at, fault)?;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1_500))).await;
            load.wait_written(WRITES_BETWEEN).await?;
            // The watchers on the paused member now lag. Compact only once per round, so that most
            // watchers can resume from history.
            if fault == Fault::Pause {
                compacted = compact(cluster, (at + 1) % 3).await?;
            }
            cluster.recover(at, fault).await?;
        }
        load.wait_written(WRITES_BETWEEN).await?;
        cluster.kill_all();
        cluster.start_all().await?;
    }
    load.wait_written(WRITES_BETWEEN).await?;
    Ok(compacted)
}

/// Compacts at a newly created revision, which makes the request safe to retry.
async fn compact(cluster: &Cluster, at: usize) -> Result<i64> {
    let client = cluster.client(at);
    let compacting = async || {
        let revision = client.put("mark", "").await?.header.unwrap_or_default().revision;
        let request = pb::CompactionRequest { revision, physical: false };
        client.kv.clone().compact(request).await?;
        Ok::<i64, Status>(revision)
    };
    cluster.members[at].retry_until_ok(compacting).await
}
