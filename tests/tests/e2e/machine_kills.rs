//! Members are killed, paused and partitioned at every step of a state machine upgrade, while
//! clients write. In the end all members run the same state machine on the same state, and no
//! acknowledged write is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use instar_config::limits::REPLAYED_ENTRIES;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, within};
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tests::needs_instar;
use tests::wait::{Wait, eventually};
use tonic::Status;

use super::machines::twin;
use super::membership::{got_snapshot, wait_until_purged};

/// Rounds of all steps, multiplied by `INSTAR_CAMPAIGN`.
const ROUNDS: u64 = 2;
/// The maximum delay between requesting a step and injecting the fault.
const MAX_FAULT_DELAY_MS: u64 = 150;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The log is purged often enough that a member needs a snapshot after an outage.
const SNAPSHOT_ENTRIES: u64 = 100;
/// Writers during a member's outage, and puts per writer. Together they exceed what the logs keep.
const MISSED_WRITERS: usize = 32;
const MISSED_PUTS: usize = 200;

/// Half of the faults are kills.
const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Kill, Fault::Pause, Fault::Isolate];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Put,
    Prepare,
    Activate,
    TriggerFault,
    RollBack,
}

const STEPS: [Step; 5] =
    [Step::Put, Step::Prepare, Step::Activate, Step::TriggerFault, Step::RollBack];

/// One writer per member. Every write has its own key, and acknowledged keys are recorded.
struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<Vec<String>>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let tasks = (0..cluster.members.len()).map(|at| {
            let (client, stop) = (cluster.client(at), stop.clone());
            tokio::spawn(Self::write(client, at, stop, Arc::clone(&acknowledged)))
        });
        let tasks = tasks.collect();
        Self { stop, acknowledged, tasks }
    }

    async fn write(
        client: Client,
        at: usize,
        stop: Arc<AtomicBool>,
        acknowledged: Arc<Mutex<Vec<String>>>,
    ) {
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("kills/{at}/{number}");
            match within(REQUEST_TIMEOUT, client.put(&key, &key)).await {
                Ok(_) => acknowledged.lock().push(key),
                // The member is down, so back off.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    async fn end(self) -> Result<Vec<String>> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await?;
        }
        Ok(std::mem::take(&mut *self.acknowledged.lock()))
    }
}

/// Makes one attempt at a step through one member.
async fn request_step(
    client: &Client,
    step: Step,
    component: &Bytes,
    digest: &Bytes,
) -> Result<(), Status> {
    match step {
        Step::Put => client.put_machine(component).await.map(drop),
        Step::Prepare => client.prepare_machine(digest).await.map(drop),
        Step::Activate => {
            match client.activate_machine(digest, None).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(status) if status.message().contains("is active already") => Ok(()),
                other => other.map(drop),
            }
        }
        Step::TriggerFault => client.put("kills/provoke", "x").await.map(drop),
        Step::RollBack => {
            match client.roll_back_machine(None).await {
                // An earlier attempt succeeded, or the fault triggered an automatic rollback.
                Err(status) if status.message().contains("no previous machine") => Ok(()),
                other => other.map(drop),
            }
        }
    }
}

/// Performs a step, retrying on each member in turn until one succeeds.
pub(super) async fn complete_step(
    cluster: &Cluster,
    step: Step,
    component: &Bytes,
    digest: &Bytes,
) -> Result<()> {
    let wait = Wait::new(&format!("{step:?} succeeds")).at_most(STEP_TIMEOUT);
    for at in (0..cluster.members.len()).cycle() {
        let client = cluster.client(at);
        match within(REQUEST_TIMEOUT, request_step(&client, step, component, digest)).await {
            Ok(()) => return Ok(()),
            Err(status) => wait.pause(&status.to_string()).await?,
        }
    }
    unreachable!("a cycle does not end")
}

/// Requests a step, injects a fault into one member while it is in flight, and recovers that
/// member.
async fn run_step_with_fault(
    cluster: &mut Cluster,
    random: &mut StdRng,
    step: Step,
    (component, digest): (&Bytes, &Bytes),
) -> Result<()> {
    let (victim, through) = (random.random_range(0..3), random.random_range(0..3));
    let client = cluster.client(through);
    let (component_copy, digest_copy) = (component.clone(), digest.clone());
    let attempt = tokio::spawn(async move {
        within(REQUEST_TIMEOUT, request_step(&client, step, &component_copy, &digest_copy)).await
    });
    tokio::time::sleep(Duration::from_millis(random.random_range(0..MAX_FAULT_DELAY_MS))).await;
    let fault = *FAULTS.choose(random).context("no faults")?;
    cluster.inject_fault(victim, fault)?;
    let outage = Duration::from_millis(random.random_range(0..600));
    tokio::time::sleep(outage).await;
    cluster.recover(victim, fault).await?;
    // Repeat the step whatever the first attempt returned.
    drop(attempt.await?);
    complete_step(cluster, step, component, digest).await
}

pub async fn upgrade_survives_faults_at_every_step(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    ctx.note(format!("INSTAR_SEED={}", ctx.seed));
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory);
    let plan = plan.flag("snapshot-count", SNAPSHOT_ENTRIES).with_links();
    let mut cluster = plan.start().await?;
    let load = Load::start(&cluster);
    let components = [twin(), Bytes::from(hostile::kv("trap"))];
    for round in 0..ROUNDS * ctx.scale {
        let component = &components[(round % 2) as usize];
        let digest = Bytes::copy_from_slice(&hostile::digest(component));
        for step in STEPS {
            let context = || format!("round {round}, {step:?}");
            run_step_with_fault(&mut cluster, &mut random, step, (component, &digest))
                .await
                .with_context(context)?;
        }
        // A dry run would refuse the next state machine while the trigger is among the last entries.
        let (client, times) = (cluster.client(0), REPLAYED_ENTRIES as usize / MISSED_WRITERS + 1);
        let write = async || Ok(client.put_concurrently("filler/", MISSED_WRITERS, times).await?);
        eventually("later entries are written", write).await?;
    }
    concurrent_activations(&cluster, &components).await?;
    catch_up_across_switch(&mut cluster, &mut random).await?;
    let acknowledged = load.end().await?;
    let revision = cluster.wait_equal().await?;
    let mut active = Vec::new();
    for at in 0..3 {
        let listed = cluster.client(at).machines().await?;
        active.push((listed.active, listed.previous, listed.on_probation));
        for key in acknowledged.iter().step_by(7) {
            let found = cluster.client(at).get_serializable(key).await?;
            ensure!(found.count == 1, "acknowledged key {key} is missing on member {at}");
        }
    }
    ensure!(active.iter().all(|it| *it == active[0]), "members run different machines");
    ensure!(acknowledged.len() > 100, "only {} writes", acknowledged.len());
    ctx.note(format!("{} writes acknowledged, equal at {revision}", acknowledged.len()));
    Ok(Verdict::Passed)
}

/// Of two concurrent activations that expect the same active state machine, one succeeds and the
/// other is rejected.
async fn concurrent_activations(cluster: &Cluster, components: &[Bytes; 2]) -> Result<()> {
    let mut digests = Vec::new();
    for component in components {
        let digest = Bytes::copy_from_slice(&hostile::digest(component));
        complete_step(cluster, Step::Put, component, &digest).await?;
        complete_step(cluster, Step::Prepare, component, &digest).await?;
        digests.push(digest);
    }
    let clients = (cluster.client(0), cluster.client(1));
    let active = clients.0.machines().await?.active;
    let (first, second) = tokio::join!(
        clients.0.activate_machine(&digests[0], Some(&active)),
        clients.1.activate_machine(&digests[1], Some(&active)),
    );
    let lost = match (first, second) {
        (Ok(_), Err(status)) | (Err(status), Ok(_)) => status,
        other => bail!("expected exactly one activation to succeed: {other:?}"),
    };
    ensure!(lost.message().contains("not the machine that was expected"), "{lost}");
    clients.0.roll_back_machine(None).await?;
    Ok(())
}

/// A member that was down during a switch receives both the state and the state machine in a
/// snapshot.
async fn catch_up_across_switch(cluster: &mut Cluster, random: &mut StdRng) -> Result<()> {
    let lagging = random.random_range(0..3);
    let last_index = cluster.client(lagging).status().await?.raft_index;
    cluster.members[lagging].kill();
    let component = twin();
    let digest = Bytes::copy_from_slice(&hostile::digest(&component));
    complete_step(cluster, Step::Activate, &component, &digest).await?;
    let [first, second] = [1, 2].map(|offset| cluster.client((lagging + offset) % 3));
    let [first, second] = [&first, &second]
        .map(|it| it.put_concurrently("kills/far/", MISSED_WRITERS / 2, MISSED_PUTS));
    tokio::try_join!(first, second).context("write with one member down")?;
    wait_until_purged(cluster, lagging, last_index).await?;
    cluster.members[lagging].start().await?;
    let member = &cluster.members[lagging];
    member.retry_until_ok(async || member.client().get("kills/far/0").await).await?;
    ensure!(got_snapshot(&member.log()), "no snapshot was needed");
    let listed = cluster.client(lagging).machines().await?;
    ensure!(listed.active == digest, "the member runs a different machine than the cluster");
    Ok(())
}
