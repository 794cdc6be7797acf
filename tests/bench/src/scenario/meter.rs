//! Reads what a phase cost the servers, and adds the figures that several scenarios share.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::figure;
use super::resource::Resource;
use crate::cluster::Cluster;
use crate::disk;
use crate::error::BenchError;
use crate::histogram::Histogram;
use crate::measure::Sample;
use crate::process;

pub const MIB: f64 = (1 << 20) as f64;

pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub fn quantile_ms(latencies: &Histogram, quantile: f64) -> f64 {
    latencies.percentile_ns(quantile) as f64 / 1e6
}

/// The CPU clocks at the start of a phase.
pub struct Meter {
    started_at: Instant,
    members: BTreeMap<u32, Duration>,
    generator: Duration,
    host: Duration,
}

/// What a phase took.
pub struct Cost {
    pub elapsed: Duration,
    /// The CPU time of all members.
    pub cpu: Duration,
    generator_cpu: Duration,
    others_cpu: Duration,
}

impl Meter {
    pub fn start(cluster: &Cluster) -> Result<Self, BenchError> {
        let clock = |pid| Ok((pid, process::cpu_of(&[pid])?));
        Ok(Self {
            started_at: Instant::now(),
            members: cluster.pids().into_iter().map(clock).collect::<Result<_, BenchError>>()?,
            generator: process::cpu_of(&[std::process::id()])?,
            host: process::host_busy_time()?,
        })
    }

    /// The cost so far. It includes members that have joined, but not those that have left.
    pub fn cost(&self, cluster: &Cluster) -> Result<Cost, BenchError> {
        let now = Self::start(cluster)?;
        let before = |pid| self.members.get(pid).copied().unwrap_or_default();
        let cpu: Duration =
            now.members.iter().map(|(pid, cpu)| cpu.saturating_sub(before(pid))).sum();
        let generator_cpu = now.generator.saturating_sub(self.generator);
        let others_cpu = now.host.saturating_sub(self.host + cpu + generator_cpu);
        Ok(Cost { elapsed: now.started_at - self.started_at, cpu, generator_cpu, others_cpu })
    }
}

impl Cost {
    pub fn cpu_us_per(&self, requests: u64) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / requests as f64
    }

    /// A sample whose standard columns describe this phase and these requests.
    pub fn sample(&self, latencies: &Histogram) -> Sample {
        let (requests, elapsed_s) = (latencies.count(), self.elapsed.as_secs_f64());
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let mut sample = Sample {
            requests,
            requests_per_s: requests as f64 / elapsed_s,
            cpu_us: self.cpu_us_per(requests),
            generator_us: self.generator_cpu.as_secs_f64() * 1e6 / requests as f64,
            others_share: self.others_cpu.as_secs_f64() / (elapsed_s * cpus as f64),
            ..Sample::default()
        };
        sample.set_latencies(latencies);
        sample
    }
}

/// The bytes that have been written to the disk at the start of a phase.
pub struct DiskMeter(u64);

impl DiskMeter {
    pub fn start(cluster: &Cluster) -> Result<Self, BenchError> {
        disk::bytes_written(cluster.directory(), &cluster.pids()).map(Self)
    }

    /// What each member has written since, per byte that clients put.
    pub fn per_byte(&self, cluster: &Cluster, put_bytes: u64) -> Result<f64, BenchError> {
        let written = Self::start(cluster)?.0.saturating_sub(self.0);
        Ok(written as f64 / cluster.pids().len() as f64 / put_bytes as f64)
    }
}

/// Adds the memory of all members, and the mean size of a member's files.
pub fn add_footprint(sample: &mut Sample, cluster: &Cluster) -> Result<(), BenchError> {
    sample.memory = process::memory_of(&cluster.pids())?;
    sample.add(figure::ANONYMOUS, sample.memory.anonymous_kib as f64 / 1024.0);
    sample.add("resident memory, MiB", sample.memory.resident_kib as f64 / 1024.0);
    sample.add("database, MiB", cluster.database_bytes()? as f64 / MIB);
    sample.add("data directory, MiB", cluster.data_bytes()? as f64 / MIB);
    Ok(())
}

/// Adds the error responses to a resource's writes.
pub fn add_errors(sample: &mut Sample, resource: &Resource) {
    let errors = resource.errors.take();
    sample.failures += errors.len() as u64;
    sample.first_failure = sample.first_failure.take().or(errors.into_iter().next());
}
