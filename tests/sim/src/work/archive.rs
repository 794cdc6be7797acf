//! The continuous archive, in a bucket that fails. Checks that the archive catches up once the
//! faults have ended, that it replays with matching digests, and that an export at a random
//! revision restores exactly the keys of that revision.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use instar_archive::job::{Job, Message, Task};
use instar_archive::{Catalog, Store, Summary, Target};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::{Actor, RECOVERY_TIMEOUT};
use crate::plan::one_of;
use crate::world::{BucketFault, MEMBER_HOSTS, libc_calls, world};

const WORK_DIRECTORY: &str = "replay";
const FILE: &str = "export.db";

/// Injects faults into the bucket, for one host or for all.
pub async fn run(mut actor: Actor) -> Result<()> {
    use BucketFault::*;
    let faults = &world().bucket.faults;
    while actor.continues_after(Duration::from_secs(6)).await {
        let fault = one_of(
            &mut actor.random,
            &[Unreachable, Full, LostResponses, Slow(Duration::from_secs(3))],
        );
        let (host, duration) =
            (actor.any_host(), Duration::from_secs(6).mul_f64(actor.random.random()));
        let hosts = one_of(&mut actor.random, &[(host, host + 1), (0, MEMBER_HOSTS)]);
        world()
            .trace
            .note(format_args!("the bucket is {fault:?} for hosts {hosts:?}, for {duration:.1?}"));
        faults[hosts.0..hosts.1].iter().for_each(|it| it.set(fault, duration));
        world().count("fault: bucket", 1);
    }
    faults.iter().for_each(|fault| fault.clear());
    Ok(())
}

fn ranges() -> Result<Vec<Summary>> {
    let catalog = Catalog::new(world().bucket.copy().list("", None)?, "");
    Ok(catalog.ranges().into_iter().map(|range| range.summary).collect())
}

/// Waits until the archive restores `revision`.
pub async fn wait_for(actor: &Actor, revision: i64) -> Result<()> {
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    while !ranges()?.iter().any(|range| range.end.revision >= revision.unsigned_abs()) {
        ensure!(actor.now() < deadline, "without faults, the archive lacks revision {revision}");
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Verifies the archive. Returns a backup of a random revision up to `last`, if it has one.
pub fn export(actor: &mut Actor, last: i64) -> Result<Option<Vec<u8>>> {
    let Message::Verified(verified) =
        replay(actor, Task::Verify { from: None, to: Target::Latest })?
    else {
        bail!("no verification")
    };
    ensure!(verified.damaged.is_empty(), "the archive is damaged: {:?}", verified.damaged);
    // A base that a former leader uploads late may have lost its log to the retention.
    let may_expire = world().plan.archive.as_ref().is_some_and(|it| it.retention_s > 0);
    let missing = verified.ranges.iter().find_map(|range| range.missing.as_ref());
    ensure!(may_expire || missing.is_none(), "the archive has a hole: {missing:?}");
    // Users and roles are set up in revision 1.
    let revisions =
        verified.ranges.iter().flat_map(|it| it.start.revision.max(2)..=it.end.revision);
    let revisions = Vec::from_iter(revisions.filter(|revision| *revision <= last.unsigned_abs()));
    let Some(&revision) = revisions.choose(&mut actor.random) else { return Ok(None) };
    let export = Task::Export(Target::Revision(revision), FILE.into());
    let Message::Exported(exported) = replay(actor, export)? else { bail!("no export") };
    // An entry that revokes several leases makes several revisions.
    let exported = exported.point.revision;
    ensure!(exported <= revision, "the export of revision {revision} has revision {exported}");
    world().count(
        if exported == revision { "work: export" } else { "work: export within an entry" },
        1,
    );
    Ok(Some(fs::read(FILE)?))
}

/// A replay needs no server. It runs outside the simulation, on real threads.
fn replay(actor: &mut Actor, task: Task) -> Result<Message> {
    fs::create_dir_all(WORK_DIRECTORY)?;
    let (url, cluster, live_chain, identities) = Default::default();
    let work_directory = WORK_DIRECTORY.into();
    let job = Job {
        url,
        instance_credentials: false,
        cluster,
        live_chain,
        identities,
        work_directory,
        task,
    };
    let (bucket, cache) = (Arc::new(world().bucket.copy()), world().plan.machine_cache.clone());
    let seed = actor.random.random();
    let replaying = std::thread::spawn(move || {
        libc_calls::simulate_entropy(seed);
        let replayed =
            instar_offline::replay::replay_archive(&job, bucket, Some(cache), &mut |_| Ok(()));
        replayed.map_err(|error| anyhow::anyhow!("{error}"))
    });
    replaying.join().expect("the replay does not panic").context("replay the archive")
}
