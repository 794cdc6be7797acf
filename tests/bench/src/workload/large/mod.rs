//! The `large` workloads: an operator's tasks on a store of pods that is much larger than the memory
//! of its members.
//!
//! The steps are ordered so that the disk holds at most one copy besides the members' own: a new
//! member's, or the backup. The members' data is deleted before the restore. A step that fails, or
//! that does not fit on the disk, is reported, and the later steps still run.

mod disk;
mod steps;
mod writes;

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, Result};

use super::scale::QUOTA_BYTES;
use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::Resource;
use crate::api_server::traffic::Flow;
use crate::cluster::{Cluster, Setup};
use crate::memory_limit::{MemoryLimit, Peak};
use crate::meter::Sample;
use crate::usage;
use disk::Needs;
use steps::{Store, Timing};

const GB: f64 = 1e9;
const QUICK_GIGABYTES: f64 = 0.02;
const POD_BYTES: RangeInclusive<usize> = 10_000..=20_000;
const WRITES_PER_S: f64 = 100.0;

/// The default size of a store, and the default memory of each member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    pub gigabytes: u32,
    pub memory_gib: u64,
}

struct Run<'a> {
    setup: &'a Setup<'a>,
    store: &'a Store<'a>,
    limit: Rc<MemoryLimit>,
    needs: Needs,
    sample: Sample,
}

pub async fn run(setup: &Setup<'_>, size: Size) -> Result<Sample> {
    let config = setup.config;
    let default = if config.is_quick { QUICK_GIGABYTES } else { size.gigabytes.into() };
    let payload_bytes = config.gigabytes.unwrap_or(default) * GB;
    let needs = Needs::estimate(payload_bytes, setup.members, setup.subject.is_instar());
    eprintln!("{}: {}", setup.subject.label, needs.check(usage::free_bytes(setup.directory)?)?);

    let pods = Resource::new(Objects::new("/registry/pods/", POD_BYTES, Content::Realistic));
    let count = (payload_bytes / pods.objects.mean_payload_bytes()).ceil() as usize;
    let store = Store { config, flow: Flow::updates(&pods, WRITES_PER_S) };
    let limit_bytes = config.memory_limit_bytes.unwrap_or(size.memory_gib << 30);
    let limit = Rc::new(MemoryLimit::new(limit_bytes, config.cgroup.clone()));
    let cluster = prepare(setup, &limit)?;
    let mut run = Run { setup, store: &store, limit, needs, sample: Sample::default() };
    let backup_directory = tempfile::tempdir_in(setup.directory)?;
    let backup = backup_directory.path().join("backup.db");
    let saved = cluster.run(async |cluster| run.on_members(cluster, count, &backup).await).await?;
    match saved {
        Saved::AtRevision(revision) => {
            run.sample.add("backup, GB", backup.metadata()?.len() as f64 / GB);
            let result = run.limit.watch(store.restore(setup, &run.limit, &backup, revision)).await;
            run.record("restore", result);
        }
        Saved::No(reason) => run.skip("restore", &reason),
    }
    run.sample.failures.merge(pods.failures.take());
    Ok(run.sample)
}

fn prepare(setup: &Setup<'_>, limit: &Rc<MemoryLimit>) -> Result<Cluster> {
    Ok(setup.prepare()?.with_flag("quota-backend-bytes", QUOTA_BYTES).with_memory_limit(limit))
}

/// Whether there is a backup to restore.
enum Saved {
    /// It has at least this revision.
    AtRevision(i64),
    No(String),
}

impl Run<'_> {
    /// Runs all steps but the restore.
    async fn on_members(
        &mut self,
        cluster: &mut Cluster,
        count: usize,
        backup: &Path,
    ) -> Result<Saved> {
        let store = self.store;
        let result = self.limit.watch(store.load(cluster, count)).await;
        if !self.record("load", with_exits(cluster, result)) {
            return Ok(Saved::No("the load failed, so no other step ran".to_owned()));
        }
        self.sample.requests = count as u64;
        self.sample.add("pods, GB", store.pods().live_bytes.get() as f64 / GB);
        self.sample.add_footprint(cluster)?;
        self.step(cluster, "steady", async |it| store.steady(it).await).await;
        self.step(cluster, "compaction", async |it| store.compact(it).await).await;
        self.step(cluster, "restart", async |it| store.restart(it).await).await;
        if let Some(reason) = disk::shortage(cluster.directory(), self.needs.replacement)? {
            self.skip("replacement", &reason);
        } else if !self.step(cluster, "replacement", async |it| store.replace(it).await).await {
            discard_new_member(cluster, self.setup.members)?;
        }

        let shortage = disk::shortage(cluster.directory(), self.needs.backup)?;
        let file = if shortage.is_none() { Some(fs::File::create_new(backup)?) } else { None };
        let revision = store.pods().last_revision.get();
        if !self.step(cluster, "backup", async |it| store.back_up(it, file).await).await {
            return Ok(Saved::No("the backup failed".to_owned()));
        }
        Ok(shortage.map_or(Saved::AtRevision(revision), Saved::No))
    }

    /// Starts the members that an earlier step has left stopped, and runs a step. If it fails, stops
    /// all members and returns false.
    async fn step(
        &mut self,
        cluster: &mut Cluster,
        name: &str,
        work: impl AsyncFnOnce(&mut Cluster) -> Result<Timing>,
    ) -> bool {
        let started = self.limit.watch(cluster.start()).await;
        let result = match started.context("the members did not start again") {
            Ok(_) => self.limit.watch(work(cluster)).await,
            Err(error) => Err(error),
        };
        let has_succeeded = self.record(name, with_exits(cluster, result));
        if !has_succeeded {
            cluster.harness.kill_all();
        }
        has_succeeded
    }

    /// Adds a step's figures or its failure, and returns true if it succeeded. It also prints them,
    /// because a whole run takes long.
    fn record(&mut self, step: &str, result: Result<(Timing, Peak)>) -> bool {
        let label = self.setup.subject.label;
        let (timing, peak) = match result {
            Ok(result) => result,
            Err(error) => {
                let text = format!("the step `{step}` failed: {error:#}");
                eprintln!("{label}: {text}");
                let Sample { errors, notes, .. } = &mut self.sample;
                let list = if self.setup.subject.is_instar() { errors } else { notes };
                list.push(text.lines().next().unwrap_or_default().to_owned());
                return false;
            }
        };
        let (cpu_s, gigabytes) =
            (timing.cpu.as_secs_f64(), self.store.pods().live_bytes.get() as f64 / GB);
        let mut figures = vec![
            ("time, s", timing.elapsed.as_secs_f64()),
            ("CPU, s", cpu_s),
            ("CPU per GB, s", cpu_s / gigabytes),
            ("peak anonymous memory, MiB", peak.anonymous),
            ("peak resident memory, MiB", peak.resident),
        ];
        if timing.writes.count() > 0 {
            figures.push(("write p99, ms", timing.writes.quantile_ms(0.99)));
        }
        let printed = figures.iter().map(|(name, value)| format!("{name}: {value:.2}"));
        eprintln!("{label}, {step}: {}", Vec::from_iter(printed).join("; "));
        for (name, value) in figures {
            // A figure's name lives as long as the process, and a run has only a few dozen.
            self.sample.add(format!("{step}: {name}").leak(), value);
        }
        self.sample.others_share = self.sample.others_share.max(timing.others_share);
        true
    }

    fn skip(&mut self, step: &str, reason: &str) {
        let text = format!("the step `{step}` did not run: {reason}");
        eprintln!("{}: {text}", self.setup.subject.label);
        self.sample.notes.push(text);
    }
}

/// Adds to an error the member that has exited, which is the likely cause.
fn with_exits<T>(cluster: &mut Cluster, result: Result<T>) -> Result<T> {
    result.map_err(|error| match cluster.check_running() {
        Ok(()) => error,
        Err(exit) => error.context(exit),
    })
}

/// Deletes the stopped member that a failed replacement has added, so that it cannot fail the backup too.
fn discard_new_member(cluster: &mut Cluster, members: usize) -> Result<()> {
    let staying = members.saturating_sub(1).max(1);
    for member in cluster.harness.members.drain(staying..) {
        if member.data_directory.exists() {
            fs::remove_dir_all(&member.data_directory).context("cannot delete a member's data")?;
        }
    }
    Ok(())
}
