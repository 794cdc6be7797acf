//! One run, as the clients' host drives it: the cluster starts, works under faults, recovers, and
//! is checked. A backlog of leases, an interrupted snapshot transfer or an operator's disaster may
//! follow, with faults of their own.
//!
//! The work covers keys, watches, leases, compaction, permissions, membership, state machine upgrades, modules,
//! backups, the archive and defragmentation, also from heavy clients. Each file in tests/sim/src/work states its own
//! checks. Every run checks the following:
//!
//! - The recorded reads, writes and transactions are linearizable.
//! - No member panics, stalls, diverges, exits without cause, or reports damage that was not injected.
//! - No member's heap exceeds 64 MiB, with `--cache-bytes` at 8 MiB.
//! - Within 30 s after the last fault, every member serves writes, reads, watches and leases.
//! - All members then have the same keys and hashes, no alarm, the newest execution environment, and a log within its
//!   configured length.

use std::time::Duration;

use anyhow::Result;
use tests::check::Timeline;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

use crate::operator::{self, disaster, mistakes, repair};
use crate::plan::Work;
use crate::work::membership::Deployment;
use crate::work::{
    Actor, archive, auth, backlog, backups, bursts, heavy, leases, machines, maintenance,
    membership, modules, recording, transfers, watches,
};
use crate::world::world;
use crate::{faults, progress, recovery};

/// Members compare their digests every second, and purge their logs more often.
const IDLE_TIME: Duration = Duration::from_millis(1_500);
/// How long faults disturb a backlog of leases. Its leases are due within that time.
const BACKLOG_FAULTS: Duration = Duration::from_secs(8);

/// Returns how long the cluster took to serve again after the last fault.
pub async fn run() -> Result<Duration> {
    let (plan, actor) = (&world().plan, &mut Actor::first());
    start_cluster(actor).await?;
    let initial = membership::add_replicas(actor).await?;
    if let Some(mistake) = plan.operator.as_ref().and_then(|operator| operator.mistake) {
        mistakes::run(actor, mistake).await?;
    }

    let logins = start(actor, Work::Auth, 1, auth::stay_logged_in);
    let recorder = recording::start(actor);
    let (end_watches, end) = watch::channel(None);
    let watchers = start(actor, Work::Watches, 2, |actor| watches::run(actor, end.clone()));
    let lease_holders = start(actor, Work::Leases, 3, leases::run);
    let backup = start(actor, Work::Backups, 1, backups::run);
    let deployment = start(actor, Work::Membership, 1, |it| membership::run(it, initial.clone()));
    let transfers = start(actor, Work::Maintenance, 1, maintenance::run);
    let others = start_others(actor);
    let injectors: Vec<_> =
        (0..plan.injectors).map(|_| spawn(faults::inject(actor.fork()))).collect();
    let heavy_clients = spawn(heavy::run(actor.fork()));
    let operator = plan.operator.as_ref().map(|it| spawn(operator::run(actor.fork(), it)));
    if timeout(plan.faulty_time, world().too_many_starts.notified()).await.is_ok() {
        world().count("runs shortened after too many restarts", 1);
    }
    injectors.iter().for_each(JoinHandle::abort);
    faults::heal();
    let healed = actor.now();
    actor.shared.healed.set(Some(healed));

    let mut deployment = finished(deployment).await?.pop().unwrap_or(initial);
    finished(transfers).await?;
    if let Some(operator) = operator {
        operator.await?;
        // The members may have new IDs, which is no reason to delete them.
        deployment = Deployment::default();
    }
    recovery::wait_for_service(actor, &mut deployment, healed).await?;
    let recovered = actor.now();
    actor.shared.recovered.set(Some(recovered));
    world().trace.note(format_args!("all members serve"));

    let operations = recorder.stop().await?;
    finished(others).await?;
    if plan.has(Work::Machines) {
        machines::check_migration(actor).await?;
    }
    actor.shared.operators_finished.set(true);
    let held = [finished(lease_holders).await?.concat(), heavy_clients.await?].concat();
    leases::check(held, &actor.shared, recovered)?;
    let backup = finished(backup).await?.pop().flatten();
    let end = recording::read_back(actor).await?;
    end_watches.send_replace(Some(end));
    let watchers = finished(watchers).await?;
    // A write that was in flight may have arrived meanwhile.
    recording::read_back(actor).await?;
    let recording = &actor.shared.recording;
    let (timeline, compacted) = (recording.timeline(), recording.compacted.get());
    recording::check(operations, timeline.clone())?;
    watchers.iter().try_for_each(|it| watches::check(it, &timeline, (compacted, end)))?;
    run_later_faults(actor, &mut deployment).await?;
    logins.iter().for_each(JoinHandle::abort);
    restore(actor, backup, end, &timeline).await?;
    Ok(recovered - healed)
}

/// The faults that follow the recorded work, and the checks of the cluster between them.
async fn run_later_faults(actor: &mut Actor, deployment: &mut Deployment) -> Result<()> {
    let plan = &world().plan;
    if let Some(fault) = plan.lasting_fault {
        progress::check(actor, fault).await?;
    }
    if plan.has(Work::LeaseBacklog) && world().has_spare_starts() {
        expire_backlog(actor).await?;
    }
    check_idle_cluster(actor, deployment).await?;
    if transfers::is_planned() && world().has_spare_starts() {
        transfers::interrupt(actor).await?;
        recovery::check_states(actor).await?;
    }
    Ok(())
}

async fn expire_backlog(actor: &mut Actor) -> Result<()> {
    backlog::build_up(actor).await?;
    faults::during(actor.fork(), BACKLOG_FAULTS, async { Ok(()) }).await?;
    backlog::check(actor).await
}

async fn check_idle_cluster(actor: &mut Actor, deployment: &mut Deployment) -> Result<()> {
    sleep(IDLE_TIME).await;
    recovery::wait_for_service(actor, deployment, actor.now()).await?;
    recovery::check_states(actor).await?;
    recovery::check_logs(actor).await?;
    recovery::check_environment(actor).await?;
    recovery::check_leader(actor).await?;
    if world().plan.operator.is_some() {
        repair::check_full_size(actor).await?;
    }
    if world().plan.has_auto_join() {
        repair::start_with_same_name(actor).await?;
    }
    Ok(())
}

/// Replaces the cluster by one from a backup, and by one from the archive, as far as there are any.
/// An operator's disaster takes the place of that.
async fn restore(
    actor: &mut Actor,
    backup: Option<Vec<u8>>,
    end: i64,
    timeline: &Timeline,
) -> Result<()> {
    let mut backups = Vec::from_iter(backup);
    if world().plan.has(Work::Archive) {
        archive::wait_for(actor, end).await?;
        backups.extend(archive::export(actor, end)?);
    }
    let disaster = world().plan.operator.as_ref().and_then(|operator| operator.disaster);
    if let Some(disaster) = disaster
        && world().has_spare_starts()
    {
        disaster::run(actor, disaster, backups.pop(), timeline).await?;
        recovery::wait_for_service(actor, &mut Deployment::default(), actor.now()).await?;
        return recovery::check_states(actor).await;
    }
    for backup in backups {
        backups::restore(actor, &backup, timeline).await?;
        recovery::wait_for_service(actor, &mut Deployment::default(), actor.now()).await?;
        recovery::check_states(actor).await?;
    }
    Ok(())
}

/// Starts the actors that check their own results.
fn start_others(actor: &mut Actor) -> Vec<JoinHandle<()>> {
    let tasks = [
        start(actor, Work::Archive, 1, archive::run),
        start(actor, Work::Auth, 1, auth::run),
        start(actor, Work::Bursts, 1, bursts::run),
        start(actor, Work::Compaction, 1, recording::compact),
        start(actor, Work::Leases, 1, leases::abandon),
        start(actor, Work::Machines, 1, machines::run),
        start(actor, Work::Modules, 1, modules::run),
    ];
    tasks.into_iter().flatten().collect()
}

async fn start_cluster(actor: &mut Actor) -> Result<()> {
    let plan = &world().plan;
    for member in &world().members[..plan.members] {
        member.deploy(membership::founding_flags());
        actor.pause(Duration::from_millis(50)).await;
    }
    if plan.has(Work::Auth) {
        auth::enable(actor).await?;
    }
    Ok(())
}

/// Starts `count` actors, if the plan has their work.
fn start<T: 'static, F: Future<Output = Result<T>> + 'static>(
    actor: &mut Actor,
    work: Work,
    count: usize,
    run: impl Fn(Actor) -> F,
) -> Vec<JoinHandle<T>> {
    let count = if world().plan.has(work) { count } else { 0 };
    (0..count).map(|_| spawn(run(actor.fork()))).collect()
}

/// Starts a task whose error ends the run.
fn spawn<T: 'static>(task: impl Future<Output = Result<T>> + 'static) -> JoinHandle<T> {
    spawn_local(async {
        match task.await {
            Ok(output) => return output,
            Err(error) => world().violate(format_args!("{error:#}")),
        }
        std::future::pending().await
    })
}

async fn finished<T>(tasks: Vec<JoinHandle<T>>) -> Result<Vec<T>> {
    Ok(futures_util::future::try_join_all(tasks).await?)
}
