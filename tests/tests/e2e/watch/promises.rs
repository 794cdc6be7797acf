//! Watchers that resume on another member while members are killed, paused and cut off, and history is compacted: the
//! six promises, and whole events.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tests::case::{Scene, Verdict};
use tests::cluster::{Cluster, Fault, POLL_EVERY, Plan};
use tonic::Status;

use super::load::{Intensity, WatchLoad};

/// What happens, and whether to the leader or to anyone.
const FAULTS: [(Fault, bool); 7] = [
    (Fault::Dies, false),
    (Fault::IsCutOff, true),
    (Fault::Dies, true),
    (Fault::Sleeps, true),
    (Fault::IsCutOff, false),
    (Fault::IsMute, true),
    (Fault::IsDeaf, false),
];
const INTENSITY: Intensity = Intensity {
    writers: 8,
    watchers: 9,
    write_pause: Duration::ZERO,
    poll_every: POLL_EVERY,
    large_value_bytes: 4_000,
};
/// Transactions acknowledged between two faults.
const WRITES_BETWEEN: u64 = 300;

pub async fn promises_hold_under_faults(scene: Scene) -> Result<Verdict> {
    let plan = Plan::new(scene.subject, 3, &scene.directory).flag("snapshot-count", 500);
    let mut cluster = plan.with_links().start().await?;
    let addresses: Vec<String> = cluster.members.iter().map(|it| it.address.clone()).collect();
    let load = WatchLoad::start(&addresses, INTENSITY, scene.seed);
    let compacted = disturb(&scene, &mut cluster, &load).await?;
    let told = load.finish(compacted).await.with_context(|| format!("seed {}", scene.seed))?;
    cluster.wait_equal().await?;
    let was_tested = told.sessions > INTENSITY.watchers && told.promises > 0;
    ensure!(was_tested, "nothing was resumed, or nothing promised");
    scene.note(format!("{told:?}, seed {}", scene.seed));
    Ok(Verdict::Passed)
}

/// Gives the last revision that was compacted.
async fn disturb(scene: &Scene, cluster: &mut Cluster, load: &WatchLoad) -> Result<i64> {
    let mut random = StdRng::seed_from_u64(scene.seed);
    let mut compacted = 0;
    for _ in 0..scene.campaign {
        for (fault, hits_leader) in FAULTS {
            load.wait_written(WRITES_BETWEEN).await?;
            let at = match hits_leader {
                true => cluster.leader().await?,
                false => random.random_range(0..3),
            };
            cluster.strike(at, fault)?;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1_500))).await;
            load.wait_written(WRITES_BETWEEN).await?;
            // Who watches on the member that sleeps is behind. Once a round: most have to be told of the past.
            if fault == Fault::Sleeps {
                compacted = compact(cluster, (at + 1) % 3).await?;
            }
            cluster.recover(at, fault).await?;
        }
        load.wait_written(WRITES_BETWEEN).await?;
        cluster.members.iter_mut().for_each(|member| member.kill());
        cluster.start_all().await?;
    }
    load.wait_written(WRITES_BETWEEN).await?;
    Ok(compacted)
}

/// Compacts up to a revision that is new: so it may be tried again if nobody answers.
async fn compact(cluster: &Cluster, at: usize) -> Result<i64> {
    let client = cluster.client(at);
    let compacting = async || {
        let revision = client.put("mark", "").await?.header.unwrap_or_default().revision;
        let request = pb::CompactionRequest { revision, physical: false };
        client.kv.clone().compact(request).await?;
        Ok::<i64, Status>(revision)
    };
    cluster.members[at].wait_answer(compacting).await
}
