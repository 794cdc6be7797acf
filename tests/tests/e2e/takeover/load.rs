//! Take-overs with TLS and authentication, under writers, watchers and leases. etcd is killed
//! before each replacement, and Instar at random moments of the take-over.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member};
use tests::etcd::Release;
use tests::load::Recorder;
use tests::wait::until;
use tokio::time::sleep;

use super::access::{Certificates, Sessions};
use super::{BACKUP, etcd, is_forwarded, replace, replace_and_forward, without};
use crate::faults::{Holders, check_recording};
use crate::watch::{Intensity, WatchLoad};

const RECORDED_CLIENTS: usize = 3;
/// The number of responses to wait for in each phase, so that the history covers all of them.
const RESPONSES: u64 = 40;
/// The longest time for which a lease is renewed.
const LEASE_LENGTH: Duration = Duration::from_secs(4);
/// A light load, because five members with TLS share two cores with other tests.
const WATCH_LOAD: Intensity = Intensity {
    writers: 2,
    watchers: 3,
    write_pause: Duration::from_millis(60),
    poll_every: Duration::from_millis(60),
    large_value_bytes: 5_000,
};
/// The most kills of Instar in one take-over, multiplied by `INSTAR_CAMPAIGN`.
const KILLS_MAX: u64 = 4;
/// The longest wait before a kill. A step that is awaited may already be over.
const KILL_DELAY_MAX: Duration = Duration::from_millis(1_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Rolling,
    AtOnce,
}

pub async fn one_member_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 1, Order::AtOnce, &[Release::V3_7]).await
}

pub async fn three_members_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 3, Order::Rolling, &[Release::V3_7]).await
}

pub async fn three_members_at_once_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 3, Order::AtOnce, &[Release::V3_7]).await
}

pub async fn five_members_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 5, Order::Rolling, &Release::ALL).await
}

pub async fn one_older_member_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 1, Order::AtOnce, &Release::OLDER).await
}

pub async fn older_etcd_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 3, Order::Rolling, &Release::OLDER).await
}

pub async fn older_etcd_at_once_under_load(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, 3, Order::AtOnce, &Release::OLDER).await
}

/// The seed chooses one of `releases`.
async fn run(
    ctx: &TestContext,
    size: usize,
    order: Order,
    releases: &[Release],
) -> Result<Verdict> {
    if let Some(skipped) = releases.iter().copied().find_map(without) {
        return Ok(skipped);
    }
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let release = *releases.choose(&mut random).context("no release")?;
    ctx.note(format!("seed {}, {release:?}", ctx.seed));
    let spec = etcd(release, size, &ctx.directory)?.flag("snapshot-count", 100);
    let mut cluster = Certificates::new(&ctx.directory)?.start(spec).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    cluster.members.shuffle(&mut random);
    let targets: Vec<_> = cluster.members.iter().map(Member::target).collect();
    let recorder = Recorder::start(&targets, RECORDED_CLIENTS, ctx.seed).await?;
    let watches = WatchLoad::start(&targets, WATCH_LOAD, ctx.seed);
    recorder.wait_progress(RESPONSES).await?;

    let (minority, replaced) = match order {
        Order::Rolling => (size / 2, size / 2 + 1),
        Order::AtOnce => (0, size),
    };
    for member in &mut cluster.members[..minority] {
        replace_and_forward(member).await?;
        recorder.wait_progress(RESPONSES).await?;
    }
    let epoch = Instant::now();
    let holders = Holders::start(&cluster, epoch, LEASE_LENGTH, &mut random).await?;
    let tipping = &mut cluster.members[minority..replaced];
    tipping.iter_mut().for_each(Member::kill);
    tipping.iter_mut().try_for_each(replace)?;
    for _ in 0..random.random_range(1..=KILLS_MAX * ctx.scale) {
        kill_at_a_random_step(&mut cluster.members[..replaced], &mut random).await?;
    }
    for at in 0..size {
        if at >= replaced {
            recorder.wait_progress(RESPONSES).await?;
            replace(&mut cluster.members[at])?;
            kill_at_a_random_step(&mut cluster.members[at..=at], &mut random).await?;
        }
        wait_taken_over(&mut cluster.members[at]).await?;
    }
    let in_service = epoch.elapsed();

    recorder.wait_progress(RESPONSES).await?;
    let client = cluster.client(0);
    let (history, watched) = tokio::try_join!(recorder.finish(&client), watches.finish(0))?;
    check_recording(ctx, &history)?;
    holders.finish(&client, in_service).await?;
    must_be_equal(&mut cluster).await?;
    ctx.note(format!("{} operations, {} events", history.operations.len(), watched.changes));
    Ok(Verdict::Passed)
}

/// Kills and restarts one member. The server has no test hooks, so its log and files show its
/// steps.
async fn kill_at_a_random_step(members: &mut [Member], random: &mut StdRng) -> Result<()> {
    let member = &mut members[random.random_range(0..members.len())];
    let lines = member.log().lines().count() + random.random_range(1..8);
    let backup = member.data_directory.join("member").join(BACKUP);
    let was_fenced = backup.exists();
    let (kind, delay) = (random.random_range(0..3), KILL_DELAY_MAX.mul_f64(random.random()));
    let started = Instant::now();
    let is_due = |member: &Member| match kind {
        0 => member.log().lines().count() >= lines,
        1 if !was_fenced => backup.exists(),
        _ => started.elapsed() >= delay,
    };
    while !is_due(member) && started.elapsed() < KILL_DELAY_MAX {
        sleep(Duration::from_millis(1)).await;
    }
    let exit = member.ended()?;
    ensure!(exit.is_none(), "{} exited: {exit:?}", member.name);
    replace(member)
}

/// A member that was killed after its take-over does not log it again, so this asks it.
async fn wait_taken_over(member: &mut Member) -> Result<()> {
    let what = format!("{} stops forwarding", member.name);
    until(&what, async || Ok(!is_forwarded(member).await?)).await
}

async fn must_be_equal(cluster: &mut Cluster) -> Result<()> {
    for member in &mut cluster.members {
        let exit = member.ended()?;
        ensure!(exit.is_none(), "{} exited: {exit:?}", member.name);
    }
    cluster.wait_equal().await.map(drop)
}
