//! One randomised run. Clients work while faults overlap; then the cluster must recover and all
//! recordings must pass their checks.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::case::{TestContext, Verdict};
use tests::check::{Recording, check_among_other_writes};
use tests::client::Client;
use tests::cluster::{ClusterSpec, Program, require_dynamic_server};
use tests::load::Recorder;

use super::fault_log::FaultLog;
use super::injector::inject;
use super::leases::Holders;
use super::operator::Operator;
use super::schedule;
use crate::watch::{Intensity, WatchLoad};

/// The duration of the fault phase, multiplied by `INSTAR_CAMPAIGN`.
const LENGTH: Duration = Duration::from_secs(6);
const RECORDED_CLIENTS: usize = 6;
/// The number of responses to wait for before and after the faults, so that a recording is never
/// empty.
const RESPONSES_WHILE_HEALTHY: u64 = 60;
/// A light load, so that several runs can share two cores.
const WATCH_LOAD: Intensity = Intensity {
    writers: 2,
    watchers: 4,
    write_pause: Duration::from_millis(25),
    poll_every: Duration::from_millis(40),
    large_value_bytes: 50_000,
};

pub async fn on_three_members(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 3).await
}

pub async fn on_five_members(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 5).await
}

async fn run(ctx: &TestContext, size: usize) -> Result<Verdict> {
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let length = LENGTH * u32::try_from(ctx.scale)?;
    let mut faults = schedule::draw(&mut random, size, length);
    // A static server must pass with the other faults, before the case counts as skipped.
    let disk_support = require_dynamic_server();
    if disk_support.is_err() {
        faults.retain(|fault| !matches!(fault.kind, schedule::Kind::Disk(_)));
    }
    let count = faults.len();
    // A member that misses a second of writes needs a snapshot.
    let plan = ClusterSpec::new(Program::Instar, size, &ctx.directory)
        .flag("snapshot-count", 100)
        .flag("snapshot-catchup-entries", 100);
    let mut cluster = plan.with_links().with_disks().start().await?;
    let fault_log = FaultLog::create(&ctx.directory)?;
    let addresses = cluster.addresses();
    let mut ids = Vec::new();
    for at in 0..size {
        ids.push(cluster.id(0, at).await?);
    }

    let recorder = Recorder::start(&addresses, RECORDED_CLIENTS, ctx.seed).await?;
    let watches = WatchLoad::start(&addresses, WATCH_LOAD, ctx.seed);
    recorder.wait_progress(RESPONSES_WHILE_HEALTHY).await?;
    let holders = Holders::start(&cluster, fault_log.epoch, length, &mut random).await?;
    let is_damaged = inject(&mut cluster, faults, &mut random, &fault_log).await?;

    fault_log.note("all faults have ended")?;
    let healed = Instant::now();
    let mut operator = Operator::new(&mut cluster, &fault_log, &ids, &is_damaged);
    let intact = &addresses[operator.undamaged()];
    operator.wait_full_service().await?;
    let recovered_in = healed.elapsed();
    fault_log.note("full service")?;
    let in_service = fault_log.epoch.elapsed();

    recorder.wait_progress(RESPONSES_WHILE_HEALTHY).await?;
    let client = Client::new(intact);
    let (recording, watched) = tokio::try_join!(recorder.finish(&client), watches.finish(0))?;
    check_recording(ctx, &recording)?;
    holders.finish(&client, in_service).await?;
    // A member may detect its damage only now, when its whole state is read.
    operator.check_equal().await?;
    operator.wait_full_service().await?;
    ctx.note(format!(
        "seed {}, {count} faults, full service after {recovered_in:.1?}, {} replaced, {} operations, {} events",
        ctx.seed,
        operator.replaced,
        recording.operations.len(),
        watched.changes,
    ));
    disk_support?;
    Ok(Verdict::Passed)
}

pub fn check_recording(ctx: &TestContext, recording: &Recording) -> Result<()> {
    let Err(violation) = check_among_other_writes(recording) else { return Ok(()) };
    let lines = recording.operations.iter().enumerate().map(|(at, op)| format!("{at} {op:?}\n"));
    std::fs::write(ctx.directory.join("recording.txt"), lines.collect::<String>())?;
    Err(violation).context("the recording is not linearizable; see recording.txt")
}
