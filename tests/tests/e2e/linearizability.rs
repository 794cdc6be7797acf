//! Checks the recordings of concurrent clients for linearizability while members are killed, paused
//! and partitioned.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::check::{Outcome, Recording, check};
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tests::load::Recorder;

const CLIENTS: usize = 10;
const KILLS_DURATION: Duration = Duration::from_secs(25);
const PAUSES_DURATION: Duration = Duration::from_secs(10);
const PARTITIONS_DURATION: Duration = Duration::from_secs(12);
const SINGLE_MEMBER_DURATION: Duration = Duration::from_secs(8);
const RESPONSES_BETWEEN_FAULTS: u64 = 200;
/// A recording with fewer responses proves too little.
const MIN_RESPONSES: usize = 1_000;

/// Makes a recording while `fault` runs repeatedly for `duration`, and checks it.
async fn record(
    ctx: &TestContext,
    spec: ClusterSpec,
    duration: Duration,
    mut fault: impl AsyncFnMut(&mut Cluster, &mut StdRng, &Recorder) -> Result<()>,
) -> Result<Verdict> {
    let mut cluster = spec.start().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let recorder = Recorder::start(&cluster.addresses(), CLIENTS, ctx.seed).await?;
    let (started, mut faults) = (Instant::now(), 0);
    while started.elapsed() < duration * u32::try_from(ctx.scale)? {
        recorder.wait_progress(RESPONSES_BETWEEN_FAULTS).await?;
        fault(&mut cluster, &mut random, &recorder).await?;
        faults += 1;
    }
    recorder.wait_progress(RESPONSES_BETWEEN_FAULTS).await?;
    let recording = recorder.finish(&cluster.client(0)).await?;
    // Stop the clients first, because the members are compared one after another.
    cluster.wait_equal().await?;
    check_recording(ctx, &recording, faults)
}

/// Kills or pauses one of three members at a time, and sometimes kills all three.
pub async fn under_kills_and_pauses(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 100);
    record(&ctx, plan, KILLS_DURATION, async |cluster, random, _| {
        let leader = cluster.leader().await?;
        let at = if random.random_bool(0.5) { leader } else { random.random_range(0..3) };
        let pause = Duration::from_millis(random.random_range(20..1500));
        match random.random_range(0..10) {
            0..4 => {
                cluster.members[at].pause()?;
                tokio::time::sleep(pause).await;
                cluster.members[at].resume()?;
            }
            4..9 => {
                cluster.members[at].kill();
                tokio::time::sleep(pause).await;
                cluster.members[at].spawn()?;
            }
            _ => {
                cluster.kill_all();
                cluster.members.iter_mut().try_for_each(|member| member.spawn())?;
            }
        }
        cluster.wait_ready().await
    })
    .await
}

/// The leader is paused until the others elect a new one. When it resumes, it briefly acts as if it
/// still leads.
///
/// Regression test for a stale read that the test above found with seed 10377112633558014431: an
/// acknowledgement from before the pause confirmed a read from after it.
pub async fn under_leader_pauses(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .flag("heartbeat-interval", 50)
        .flag("election-timeout", 300);
    record(&ctx, plan, PAUSES_DURATION, async |cluster, random, _| {
        let leader = cluster.leader().await?;
        cluster.members[leader].pause()?;
        tokio::time::sleep(Duration::from_millis(random.random_range(200..700))).await;
        cluster.members[leader].resume()
    })
    .await
}

/// One member, usually the leader, is partitioned in one or both directions. The others must make
/// progress, and the isolated member must not serve stale data.
pub async fn under_partitions(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 100);
    record(&ctx, plan.with_links(), PARTITIONS_DURATION, async |cluster, random, recorder| {
        let leader = cluster.leader().await?;
        let at = if random.random_bool(0.7) { leader } else { random.random_range(0..3) };
        let fault = *Fault::PARTITIONS.choose(random).context("a partition")?;
        cluster.inject_fault(at, fault)?;
        tokio::time::sleep(Duration::from_millis(random.random_range(0..1500))).await;
        let progress = recorder.wait_progress(RESPONSES_BETWEEN_FAULTS).await;
        progress.with_context(|| format!("no progress with {fault:?} on member {at}"))?;
        cluster.recover(at, fault).await
    })
    .await
}

/// Kills and restarts a single member repeatedly.
pub async fn under_single_member_restarts(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("snapshot-count", 100);
    record(&ctx, plan, SINGLE_MEMBER_DURATION, async |cluster, _, _| {
        cluster.members[0].kill();
        cluster.members[0].start().await
    })
    .await
}

fn check_recording(ctx: &TestContext, recording: &Recording, faults: usize) -> Result<Verdict> {
    let count = |wanted: fn(&Outcome) -> bool| {
        recording.operations.iter().filter(|operation| wanted(&operation.outcome)).count()
    };
    let wrote = count(|outcome| matches!(outcome, Outcome::Wrote { .. }));
    let saw = count(|outcome| matches!(outcome, Outcome::Saw { .. }));
    let unknown = count(|outcome| matches!(outcome, Outcome::Unknown));
    ctx.note(format!(
        "seed {}, {faults} faults, {wrote} writes, {saw} reads, {unknown} unknown, {} revisions",
        ctx.seed,
        recording.timeline.states.len()
    ));
    ensure!(wrote + saw >= MIN_RESPONSES, "too few responses for a meaningful check");
    if let Err(violation) = check(recording) {
        let path = ctx.directory.join("recording.log");
        let lines: Vec<String> = recording
            .operations
            .iter()
            .enumerate()
            .map(|(at, op)| format!("{at} {op:?}"))
            .collect();
        std::fs::write(&path, lines.join("\n")).context("write the recording")?;
        return Err(violation).context("the recording is not linearizable; see recording.log");
    }
    Ok(Verdict::Passed)
}
