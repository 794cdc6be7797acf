//! A control plane with 200 nodes and a steady churn of pods, while members are killed.
//!
//! `INSTAR_KWOK` names kwok, which plays the kubelets. The run lasts `INSTAR_CAMPAIGN` minutes, in
//! six periods, and the API server compacts once in each. The first two periods fill the history;
//! after them nothing may grow. The first member is never killed, so a leak would show there.
//!
//! Latency and CPU time are reported, and not checked.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member};

use super::{ControlPlane, wait};
use crate::kubernetes::soak;
use crate::metrics::metric;

pub const KWOK: &str = "INSTAR_KWOK";
pub const CASES: &[Case] = &tests::cases![soak::nothing_grows_under_churn];

const NODES: usize = 200;
const DEPLOYMENTS: usize = 40;
const PODS_PER_DEPLOYMENT: usize = 25;
/// One deployment replaces its pods this often.
const ROLLOUT_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PERIODS: u32 = 6;
const WARM_UP_PERIODS: usize = 2;
/// How much a size in the last two periods may exceed that in the two before.
const TOLERANCE: f64 = 1.25;
const MEBIBYTE: f64 = (1 << 20) as f64;

/// The most that the first member used during a period, and what all of them did.
#[derive(Default)]
struct Period {
    anonymous_mib: f64,
    file_mib: f64,
    descriptors: f64,
    all_anonymous_mib: f64,
    all_resident_mib: f64,
    cpu_seconds: f64,
    revisions: i64,
    /// Those of a client beside the API server.
    put_times: Vec<Duration>,
    failed_puts: usize,
}

impl Period {
    async fn sample(&mut self, cluster: &Cluster) -> Result<()> {
        let sum = |of: fn(&Member) -> Result<u64>| -> Result<f64> {
            Ok(cluster.members.iter().map(of).sum::<Result<u64>>()? as f64 / MEBIBYTE)
        };
        self.all_anonymous_mib = self.all_anonymous_mib.max(sum(Member::anonymous_bytes)?);
        self.all_resident_mib = self.all_resident_mib.max(sum(Member::resident_bytes)?);
        let first = &cluster.members[0];
        self.anonymous_mib = self.anonymous_mib.max(first.anonymous_bytes()? as f64 / MEBIBYTE);
        self.file_mib = self.file_mib.max(first.client().status().await?.db_size as f64 / MEBIBYTE);
        self.descriptors = self.descriptors.max(metric(&first.address, "process_open_fds").await?);
        Ok(())
    }

    /// Puts a key at intervals until `end`.
    async fn probe(&mut self, cluster: &Cluster, end: Instant) {
        let client = cluster.client(0);
        while Instant::now() < end {
            let started = Instant::now();
            match client.put("/probe", "value").await {
                Ok(_) => self.put_times.push(started.elapsed()),
                Err(_) => self.failed_puts += 1,
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    fn describe(&mut self, seconds: f64) -> String {
        self.put_times.sort();
        let percentile = |percent: usize| {
            let time = self.put_times.get(self.put_times.len() * percent / 100);
            time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
        };
        format!(
            "{:.0} writes/s; put p50 {:.1} ms, p99 {:.1} ms, {} failed; all members: CPU {:.0} ms/s, \
             {:.0} MiB anonymous, {:.0} MiB resident; first member: {:.0} MiB anonymous, \
             file {:.0} MiB, {} descriptors",
            self.revisions as f64 / seconds,
            percentile(50),
            percentile(99),
            self.failed_puts,
            self.cpu_seconds * 1e3 / seconds,
            self.all_anonymous_mib,
            self.all_resident_mib,
            self.anonymous_mib,
            self.file_mib,
            self.descriptors,
        )
    }
}

async fn cpu_seconds(members: &[Member]) -> Result<f64> {
    let mut seconds = 0.0;
    for member in members {
        seconds += metric(&member.address, "process_cpu_seconds_total").await?;
    }
    Ok(seconds)
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    Ok(cluster.client(0).status().await?.header.context("no header")?.revision)
}

/// Kills one of the other members, as the leader in every second period. Returns its CPU time.
async fn kill_one(cluster: &mut Cluster, period: u32) -> Result<f64> {
    let victim = 1 + period as usize / 2 % 2;
    let leader = cluster.leader().await?;
    if period % 2 == 1 && leader != victim {
        let header = cluster.client(victim).status().await?.header.context("no header")?;
        cluster.client(leader).move_leader(header.member_id).await?;
    }
    let used = cpu_seconds(&cluster.members[victim..=victim]).await?;
    cluster.members[victim].kill();
    cluster.members[victim].start().await?;
    Ok(used)
}

async fn populate(plane: &mut ControlPlane) -> Result<()> {
    let kwok = std::env::var_os(KWOK).with_context(|| format!("{KWOK} is not set"))?;
    let flags = [
        format!("--kubeconfig={}", plane.file("client.yaml")),
        "--manage-all-nodes".to_owned(),
        "--node-lease-duration-seconds=40".to_owned(),
        "--cidr=10.1.0.1/16".to_owned(),
    ];
    plane.spawn_at(Path::new(&kwok), &flags)?;
    plane.create_nodes(NODES).await?;
    let deployment = |number| {
        let labels = format!("{{app: app{number}}}");
        format!(
            "---\n{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: app{number}}}, spec: \
             {{replicas: {PODS_PER_DEPLOYMENT}, revisionHistoryLimit: 0, selector: {{matchLabels: {labels}}}, \
             template: {{metadata: {{labels: {labels}}}, spec: {{containers: [{{name: app, image: none}}]}}}}}}}}\n"
        )
    };
    std::fs::write(plane.file("apps.yaml"), (0..DEPLOYMENTS).map(deployment).collect::<String>())?;
    plane.kubectl(&format!("create -f {}", plane.file("apps.yaml"))).await?;
    wait_for_rollouts(plane).await
}

async fn wait_for_rollouts(plane: &ControlPlane) -> Result<()> {
    plane.kubectl("rollout status deployment --timeout=10m").await.map(drop)
}

fn check_flat(periods: &[Period]) -> Result<()> {
    let (earlier, later) = periods[WARM_UP_PERIODS..].split_at(2);
    let check = |name: &str, size: fn(&Period) -> f64| {
        let most = |periods: &[Period]| periods.iter().map(size).fold(0.0, f64::max);
        let (before, after) = (most(earlier), most(later));
        ensure!(after <= before * TOLERANCE, "{name} grew from {before:.0} to {after:.0}");
        Ok(())
    };
    check("memory, in MiB,", |period| period.anonymous_mib)?;
    check("the file, in MiB,", |period| period.file_mib)?;
    check("the number of descriptors", |period| period.descriptors)
}

async fn nothing_grows_under_churn(ctx: TestContext) -> Result<Verdict> {
    let length = Duration::from_secs(60 * ctx.scale) / PERIODS;
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory).with_server_defaults();
    let mut cluster = spec.start().await?;
    // Events would otherwise accumulate for an hour.
    let flags = ["etcd-compaction-interval", "event-ttl"];
    let flags = flags.map(|flag| format!("--{flag}={}s", length.as_secs()));
    let mut plane = ControlPlane::start_with(&ctx.directory, &cluster, &flags).await?;
    populate(&mut plane).await?;
    let (mut periods, mut rollouts) = (Vec::new(), 0);
    for number in 0..PERIODS {
        let (started, mut period) = (Instant::now(), Period::default());
        let before = (cpu_seconds(&cluster.members).await?, revision(&cluster).await?);
        let lost_seconds = kill_one(&mut cluster, number).await?;
        while started.elapsed() < length {
            let next = Instant::now() + ROLLOUT_INTERVAL;
            let restart = format!("rollout restart deployment app{}", rollouts % DEPLOYMENTS);
            wait("a rollout starts").eventually(async || plane.kubectl(&restart).await).await?;
            rollouts += 1;
            period.probe(&cluster, next).await;
            period.sample(&cluster).await?;
        }
        period.cpu_seconds = cpu_seconds(&cluster.members).await? + lost_seconds - before.0;
        period.revisions = revision(&cluster).await? - before.1;
        ctx.note(format!("period {number}: {}", period.describe(started.elapsed().as_secs_f64())));
        periods.push(period);
    }
    wait_for_rollouts(&plane).await?;
    drop(plane);
    cluster.wait_equal().await?;
    if ctx.is_instar() {
        check_flat(&periods)?;
    }
    Ok(Verdict::Passed)
}
