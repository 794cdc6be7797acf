//! Measures what a phase of a run costs, and collects the run's figures.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cluster::Cluster;
use crate::figure;
use crate::usage::{self, Memory};

pub const MIB: f64 = (1 << 20) as f64;

/// The benchmark's clock, which also stamps values.
pub fn now_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as u64
}

pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Durations of up to an hour, with three significant digits. Empty, it reports zeros.
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new_with_max(3_600_000_000_000, 3).expect("valid bounds"))
    }
}

impl Histogram {
    pub fn record(&mut self, ns: u64) {
        self.0.saturating_record(ns);
    }

    /// Records the time since a reading of `now_ns`.
    pub fn record_since(&mut self, started_ns: u64) {
        self.record(now_ns().saturating_sub(started_ns));
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn mean_ms(&self) -> f64 {
        self.0.mean() / 1e6
    }

    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e6
    }
}

/// The median latency of `count` requests, sent one after another.
pub async fn median_ms<T>(count: u64, request: impl AsyncFn() -> Result<T>) -> Result<f64> {
    let mut latencies = Histogram::default();
    for _ in 0..count {
        let started_ns = now_ns();
        request().await?;
        latencies.record_since(started_ns);
    }
    Ok(latencies.quantile_ms(0.5))
}

/// Error responses, after which the requests were retried.
#[derive(Clone, Default, Debug)]
pub struct Failures {
    pub count: u64,
    pub first: Option<String>,
}

impl Failures {
    pub fn record(&mut self, error: &anyhow::Error) {
        self.count += 1;
        self.first.get_or_insert_with(|| error.to_string());
    }

    pub fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first = self.first.take().or(other.first);
    }
}

/// The results of one run.
#[derive(Clone, Default, Debug)]
pub struct Sample {
    pub requests: u64,
    pub failures: Failures,
    /// The fraction of the host's CPU time that neither the servers nor the generator used.
    pub others_share: f64,
    /// The steps that failed, although the run went on. They make it count as failed.
    pub errors: Vec<String>,
    /// Why other figures are missing, such as a step that etcd could not finish.
    pub notes: Vec<String>,
    /// In the order in which they are printed.
    pub figures: Vec<(&'static str, f64)>,
}

impl Sample {
    /// Adds or replaces a figure, unless it is a ratio of times too short to measure.
    pub fn add(&mut self, name: &'static str, value: f64) {
        match self.figures.iter_mut().find(|figure| figure.0 == name) {
            _ if !value.is_finite() => {}
            Some(figure) => figure.1 = value,
            None => self.figures.push((name, value)),
        }
    }

    pub fn get(&self, name: &str) -> Option<f64> {
        Some(self.figures.iter().find(|figure| figure.0 == name)?.1)
    }

    pub fn set_latencies(&mut self, latencies: &Histogram) {
        self.add(figure::MEAN, latencies.mean_ms());
        self.add(figure::P50, latencies.quantile_ms(0.5));
        self.add(figure::P99, latencies.quantile_ms(0.99));
    }

    pub fn set_memory(&mut self, memory: Memory) {
        self.add(figure::PEAK, memory.peak);
        self.add(figure::RSS, memory.resident);
        self.add(figure::ANON, memory.anonymous);
    }

    /// Adds the memory of all members, and the mean size of a member's files.
    pub fn add_footprint(&mut self, cluster: &Cluster) -> Result<()> {
        let memory = usage::memory_of(&cluster.pids())?;
        self.set_memory(memory);
        self.add(figure::ANONYMOUS, memory.anonymous);
        self.add("resident memory, MiB", memory.resident);
        self.add("database, MiB", cluster.database_bytes()? as f64 / MIB);
        self.add("data directory, MiB", cluster.mean_bytes("member")? as f64 / MIB);
        Ok(())
    }

    /// Restarts a member after SIGKILL and after SIGTERM, and adds the times until it serves.
    pub async fn add_restarts(&mut self, cluster: &mut Cluster) -> Result<()> {
        let [killed, stopped] = cluster.restart_twice().await?;
        self.add(figure::CRASH_RESTART, ms(killed));
        self.add(figure::RESTART, ms(stopped));
        Ok(())
    }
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
    /// Their memory at the end.
    memory: Memory,
    generator_cpu: Duration,
    others_cpu: Duration,
}

impl Meter {
    pub fn start(pids: &[u32]) -> Result<Self> {
        let clock = |&pid: &u32| Ok((pid, usage::cpu_of(pid)?));
        Ok(Self {
            members: pids.iter().map(clock).collect::<Result<_>>()?,
            generator: usage::cpu_of(std::process::id())?,
            host: usage::host_busy_time()?,
            started_at: Instant::now(),
        })
    }

    /// The cost so far. It includes members that have joined, but not those that have left.
    pub fn cost(&self, pids: &[u32]) -> Result<Cost> {
        let (memory, now) = (usage::memory_of(pids)?, Self::start(pids)?);
        let before = |pid| self.members.get(pid).copied().unwrap_or_default();
        let cpu: Duration =
            now.members.iter().map(|(pid, cpu)| cpu.saturating_sub(before(pid))).sum();
        let generator_cpu = now.generator.saturating_sub(self.generator);
        let others_cpu = now.host.saturating_sub(self.host + cpu + generator_cpu);
        let elapsed = now.started_at - self.started_at;
        Ok(Cost { elapsed, cpu, memory, generator_cpu, others_cpu })
    }
}

impl Cost {
    pub fn cpu_us_per(&self, requests: u64) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / requests as f64
    }

    pub fn per_s(&self, count: u64) -> f64 {
        count as f64 / self.elapsed.as_secs_f64()
    }

    /// The fraction of the host's CPU time that other processes used.
    pub fn others_share(&self) -> f64 {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        self.others_cpu.div_duration_f64(self.elapsed) / cpus as f64
    }

    /// A sample whose standard figures describe this phase and these requests.
    pub fn sample(&self, latencies: &Histogram) -> Sample {
        let requests = latencies.count();
        let mut sample =
            Sample { requests, others_share: self.others_share(), ..Sample::default() };
        sample.add(figure::RATE, self.per_s(requests));
        sample.set_latencies(latencies);
        sample.add(figure::CPU, self.cpu_us_per(requests));
        sample.set_memory(self.memory);
        sample.add(figure::GENERATOR, self.generator_cpu.as_secs_f64() * 1e6 / requests as f64);
        sample
    }
}

/// The bytes that have been written to the disk at the start of a phase. Reading them syncs the
/// file system, so `Meter` does not.
pub struct DiskMeter(u64);

impl DiskMeter {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        usage::bytes_written(cluster.directory(), &cluster.pids()).map(Self)
    }

    /// What each member has written since, per byte that clients put.
    pub fn per_byte(&self, cluster: &Cluster, put_bytes: u64) -> Result<f64> {
        let written = Self::start(cluster)?.0.saturating_sub(self.0);
        Ok(written as f64 / cluster.pids().len() as f64 / put_bytes as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_and_mean_of_a_known_series() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_ms(0.99), 0.0);
        (1..=1_000).for_each(|us| histogram.record(us * 1_000));
        assert_eq!(histogram.count(), 1_000);
        assert!((histogram.mean_ms() - 0.5005).abs() < 0.0005);
        for exact in [0.5, 0.99, 1.0] {
            let found = histogram.quantile_ms(exact);
            assert!((exact..exact * 1.02).contains(&found), "{exact}: {found}");
        }
    }
}
