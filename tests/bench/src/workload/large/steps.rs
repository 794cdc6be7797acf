//! The timed steps of the large store. Each ends with a check of the pods.

use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use super::writes::Writes;
use crate::api_server::resource::{Batches, CLIENTS, Resource};
use crate::api_server::traffic::Flow;
use crate::cluster::{Cluster, Setup};
use crate::generator::{closed_loop, in_background};
use crate::grpc::{Api, Endpoint};
use crate::memory_limit::MemoryLimit;
use crate::meter::{Cost, Histogram, Meter, now_ns};
use crate::options::Config;
use crate::usage;
use crate::workload::tools;

/// etcd keeps its last 5,000 log entries in memory, so larger transactions would exhaust its limit.
const LOAD: Batches = Batches { keys: 4, in_flight: 32 };
/// One pod in this many is updated after the load, which gives the compaction its work.
const UPDATED_EVERY: usize = 40;
const STEADY_TIME: Duration = Duration::from_secs(10);

/// What a step took.
pub struct Timing {
    pub elapsed: Duration,
    pub cpu: Duration,
    pub others_share: f64,
    /// The latencies of the steady writes.
    pub writes: Histogram,
}

impl Timing {
    fn new(cost: &Cost, writes: Histogram) -> Self {
        Self { elapsed: cost.elapsed, cpu: cost.cpu, others_share: cost.others_share(), writes }
    }
}

pub struct Store<'a> {
    pub config: &'a Config,
    /// The steady updates of the pods.
    pub flow: Flow,
}

impl Store<'_> {
    pub fn pods(&self) -> &Rc<Resource> {
        &self.flow.resource
    }

    pub async fn load(&self, cluster: &mut Cluster, count: usize) -> Result<Timing> {
        let meter = Meter::start(&cluster.pids())?;
        self.pods().load_to(count, &cluster.members(), LOAD).await?;
        let flow = self.flow.clone();
        let update =
            async move |api: &Api, _| flow.resource.write(api, flow.next_object(), now_ns()).await;
        closed_loop(&cluster.members(), CLIENTS, 0..count / UPDATED_EVERY, update).await?;
        cluster.wait_until_ready().await?;
        let cost = meter.cost(&cluster.pids())?;
        self.check(cluster).await?;
        Ok(Timing::new(&cost, Histogram::default()))
    }

    /// Only the writes, whose cost is a part of every later step's.
    pub async fn steady(&self, cluster: &mut Cluster) -> Result<Timing> {
        let writes = Writes::connect(&self.flow, &cluster.members(), false).await?;
        self.timed(cluster, &writes, async |_| {
            sleep(self.config.steady.unwrap_or(STEADY_TIME)).await;
            Ok(())
        })
        .await
    }

    pub async fn compact(&self, cluster: &mut Cluster) -> Result<Timing> {
        let writes = Writes::connect(&self.flow, &cluster.members(), false).await?;
        let api = cluster.connect().await?;
        let revision = api.revision().await?;
        let timing = self.timed(cluster, &writes, async |_| api.compact(revision).await).await?;
        api.check_compacted(revision).await?;
        Ok(timing)
    }

    /// Kills a follower, or the only member, and waits until it serves again.
    pub async fn restart(&self, cluster: &mut Cluster) -> Result<Timing> {
        let follower = cluster.follower();
        let staying = without(cluster, follower);
        let writes = Writes::connect(&self.flow, &staying, follower.is_none()).await?;
        self.timed(cluster, &writes, async |cluster| {
            let at = follower.unwrap_or(0);
            cluster.harness.members[at].kill();
            cluster.spawn(at)?;
            cluster.wait_until_ready().await?;
            if let Some(restarted) = &writes.restarted {
                let is_set = restarted.set(cluster.connect().await?).is_ok();
                ensure!(is_set, "the member has restarted twice");
            }
            Ok(())
        })
        .await
    }

    /// Removes a follower with its data, and times a new member. A single member has no follower, so
    /// a second member joins and leaves again.
    pub async fn replace(&self, cluster: &mut Cluster) -> Result<Timing> {
        let old = cluster.follower();
        if let Some(old) = old {
            remove(cluster, old).await?;
        }
        let writes = Writes::connect(&self.flow, &cluster.members(), false).await?;
        let add = async |cluster: &mut Cluster| cluster.add_member().await.map(drop);
        let timing = self.timed(cluster, &writes, add).await?;
        if old.is_none() {
            remove(cluster, cluster.follower().context("the new member is missing")?).await?;
        }
        Ok(timing)
    }

    /// Receives a backup from the leader, and saves it if there is a `file`.
    pub async fn back_up(&self, cluster: &mut Cluster, file: Option<fs::File>) -> Result<Timing> {
        let writes = Writes::connect(&self.flow, &cluster.members(), false).await?;
        let least = self.pods().live_bytes.get();
        self.timed(cluster, &writes, async |cluster| {
            let receive = async move |api: Api| api.back_up(file).await;
            let bytes = in_background(cluster.leader(), receive).await?;
            ensure!(bytes >= least, "a backup of {least} bytes of pods has {bytes} bytes");
            Ok(())
        })
        .await
    }

    /// Restores a backup that has at least `revision` to one new member, with the server's own tool,
    /// and waits until the member serves. Deletes the backup when the tool has finished.
    pub async fn restore(
        &self,
        setup: &Setup<'_>,
        limit: &Rc<MemoryLimit>,
        backup: &Path,
        revision: i64,
    ) -> Result<Timing> {
        let cluster = super::prepare(&Setup { members: 1, ..*setup }, limit)?;
        let command = tools::restore_command(setup.subject, &cluster, backup)?;
        let (started_at, cpu_before) = (Instant::now(), usage::cpu_of_children()?);
        let tool = tokio::process::Command::from(command).kill_on_drop(true).spawn();
        let tool = tool.context("cannot run snapshot restore")?;
        limit.add("restore", tool.id().context("snapshot restore has no process ID")?)?;
        let output = tool.wait_with_output().await?;
        let (tool_time, tool_cpu) = (started_at.elapsed(), usage::cpu_of_children()? - cpu_before);
        let log = String::from_utf8_lossy(&output.stderr);
        let error = log.lines().last().unwrap_or_default();
        ensure!(output.status.success(), "snapshot restore exited with {}: {error}", output.status);
        fs::remove_file(backup).context("cannot delete the backup")?;
        let started = cluster.run(async |cluster| {
            let cpu = usage::cpu_of(cluster.leader_pid().context("the member has exited")?)?;
            self.pods().check_on(&cluster.connect().await?, revision).await?;
            Ok((cluster.started_in, cpu))
        });
        let (start_time, start_cpu) = started.await?;
        let (elapsed, cpu) = (tool_time + start_time, tool_cpu + start_cpu);
        Ok(Timing { elapsed, cpu, others_share: 0.0, writes: Histogram::default() })
    }

    /// Starts the writes, lets them warm up, and then measures `operation`.
    async fn timed(
        &self,
        cluster: &mut Cluster,
        writes: &Rc<Writes>,
        operation: impl AsyncFnOnce(&mut Cluster) -> Result<()>,
    ) -> Result<Timing> {
        let work = async {
            sleep(self.config.warm_up).await;
            writes.latencies.take();
            let meter = Meter::start(&cluster.pids())?;
            operation(cluster).await?;
            meter.cost(&cluster.pids())
        };
        let cost = writes.during(self.config.is_host_busy, work).await?;
        self.check(cluster).await?;
        Ok(Timing::new(&cost, writes.latencies.take()))
    }

    async fn check(&self, cluster: &mut Cluster) -> Result<()> {
        cluster.wait_until_ready().await?;
        for member in cluster.members() {
            let api = Api::connect(member).await?;
            self.pods().check_on(&api, self.pods().last_revision.get()).await?;
        }
        Ok(())
    }
}

fn without(cluster: &Cluster, member: Option<usize>) -> Vec<Endpoint> {
    let mut members = cluster.members();
    if let Some(at) = member {
        members.remove(at);
    }
    members
}

async fn remove(cluster: &mut Cluster, at: usize) -> Result<()> {
    let directory = cluster.harness.members[at].data_directory.clone();
    cluster.remove_member(at).await?;
    fs::remove_dir_all(&directory).with_context(|| format!("cannot delete {}", directory.display()))
}
