//! Members are killed, paused and partitioned at every step of a state machine upgrade, while
//! clients write. In the end all members run the same state machine on the same state, and no
//! acknowledged write is lost.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use proto::instar::v1 as pb;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, within};
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tonic::Status;

use super::machines::{machine_service, put, twin};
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
                Ok(_) => acknowledged.lock().expect("no writer panics").push(key),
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
        Ok(std::mem::take(&mut *self.acknowledged.lock().expect("no writer panics")))
    }
}

/// Makes one attempt at a step through one member.
async fn request_step(
    cluster_address: &str,
    step: Step,
    component: &Bytes,
    digest: &Bytes,
) -> Result<(), Status> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{cluster_address}"))
        .map_err(|error| Status::internal(error.to_string()))?;
    let channel =
        endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = pb::machine_client::MachineClient::new(channel);
    let digest = digest.clone();
    match step {
        Step::Put => put(&mut client, component).await.map(drop),
        Step::Prepare => client.prepare(pb::PrepareRequest { digest }).await.map(drop),
        Step::Activate => {
            let request = pb::ActivateRequest { digest, ..Default::default() };
            match client.activate(request).await {
                // An earlier attempt succeeded, but its response was lost.
                Err(status) if status.message().contains("is active already") => Ok(()),
                other => other.map(drop),
            }
        }
        Step::TriggerFault => {
            Client::new(cluster_address).put("kills/provoke", "x").await.map(drop)
        }
        Step::RollBack => {
            match client.rollback(pb::RollbackRequest::default()).await {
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
    let started = Instant::now();
    for at in (0..cluster.members.len()).cycle() {
        let request = request_step(&cluster.members[at].address, step, component, digest);
        match within(REQUEST_TIMEOUT, request).await {
            Ok(()) => return Ok(()),
            Err(status) if started.elapsed() > STEP_TIMEOUT => {
                bail!("{step:?} timed out: {status}")
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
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
    let address = cluster.members[through].address.clone();
    let (component_copy, digest_copy) = (component.clone(), digest.clone());
    let attempt = tokio::spawn(async move {
        within(REQUEST_TIMEOUT, request_step(&address, step, &component_copy, &digest_copy)).await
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
    if !ctx.is_instar() {
        return Ok(Verdict::Skipped("etcd has no replaceable state machine".to_owned()));
    }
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
    }
    concurrent_activations(&cluster, &components).await?;
    catch_up_across_switch(&mut cluster, &mut random).await?;
    let acknowledged = load.end().await?;
    let revision = cluster.wait_equal().await?;
    let mut active = Vec::new();
    for at in 0..3 {
        let listed =
            machine_service(&cluster, at).await?.list(pb::ListRequest {}).await?.into_inner();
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
    let mut clients = (machine_service(cluster, 0).await?, machine_service(cluster, 1).await?);
    let expected_active = clients.0.list(pb::ListRequest {}).await?.into_inner().active;
    let request = |digest: &Bytes| pb::ActivateRequest {
        digest: digest.clone(),
        expected_active: expected_active.clone(),
    };
    let (first, second) = tokio::join!(
        clients.0.activate(request(&digests[0])),
        clients.1.activate(request(&digests[1])),
    );
    let lost = match (first, second) {
        (Ok(_), Err(status)) | (Err(status), Ok(_)) => status,
        other => bail!("expected exactly one activation to succeed: {other:?}"),
    };
    ensure!(lost.message().contains("not the machine that was expected"), "{lost}");
    clients.0.rollback(pb::RollbackRequest::default()).await?;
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
    let writers = (0..MISSED_WRITERS).map(|writer| {
        let client = cluster.client((lagging + 1 + writer % 2) % 3);
        tokio::spawn(async move {
            for number in 0..MISSED_PUTS {
                let key = format!("kills/far/{writer}");
                let put = client.put(&key, if number == 0 { "first" } else { "later" });
                within(REQUEST_TIMEOUT, put).await?;
            }
            Ok::<(), Status>(())
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await?.context("write with one member down")?;
    }
    wait_until_purged(cluster, lagging, last_index).await?;
    cluster.members[lagging].start().await?;
    let member = &cluster.members[lagging];
    member.retry_until_ok(async || member.client().get("kills/far/0").await).await?;
    ensure!(got_snapshot(&member.log()), "no snapshot was needed");
    let listed =
        machine_service(cluster, lagging).await?.list(pb::ListRequest {}).await?.into_inner();
    ensure!(listed.active == digest, "the member runs a different machine than the cluster");
    Ok(())
}
