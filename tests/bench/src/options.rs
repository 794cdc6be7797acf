//! The benchmark's command-line options.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};

use crate::targets::has_targets;
use crate::workload::{DEFAULT_WORKLOADS, Shape, WORKLOADS, Workload};

/// The default number of runs for a short workload that has a target. Other workloads run once.
const RUNS_WITH_TARGET: usize = 3;

const PGO_HELP: &str = "`cargo xtask bench` measures the release build, or with --pgo the \
    profile-guided build. With --previous, it fails if that build is worse than the last release.";

/// Benchmarks Instar against etcd on this host and prints the ratios of their results.
#[derive(Parser, Debug)]
#[command(name = "bench", args_override_self = true, after_help = PGO_HELP)]
pub struct Options {
    /// One short run of each workload (50,000 keys, 10,000 revisions, 2,000 leases, 10 switches,
    /// 10,000 filtered values, 4,000 pods, a fiftieth of the Kubernetes objects)
    #[arg(long)]
    quick: bool,
    /// Check that the workloads run, on a host that has other work: clients wait for the slowest
    /// member, and timeouts are longer. The results are not comparable
    #[arg(long, conflicts_with = "check")]
    busy_host: bool,
    /// Run every workload except `large`, `scale`, `tools`, `neighbours`, `tenants`, `faults` and
    /// the bulk operations of `history`
    #[arg(long, conflicts_with = "workloads")]
    all: bool,
    /// Run only these: names (put-1000) or kinds (put); see --list [default: kubernetes-500,
    /// pods-random, sizes, start, delay]
    #[arg(long, value_name = "A,B", value_delimiter = ',', value_parser = workload_filter)]
    workloads: Vec<String>,
    /// Cluster sizes [default: per workload, see docs/contributing/benchmark.md]
    #[arg(long, value_name = "1,3", value_delimiter = ',', value_parser = up_to::<usize>(7))]
    members: Option<Vec<usize>>,
    /// Measure one server only; floor is a minimal server
    #[arg(long, value_name = "NAME", conflicts_with_all = ["against", "check"])]
    pub program: Option<Program>,
    /// The Instar binary [default: next to this binary]
    #[arg(long, value_name = "PATH")]
    pub instar: Option<PathBuf>,
    /// The instarctl that installs the standard modules [default: next to this binary]
    #[arg(long, value_name = "PATH")]
    instarctl: Option<PathBuf>,
    /// Compare with this Instar binary instead of etcd
    #[arg(long, value_name = "PATH")]
    pub against: Option<PathBuf>,
    /// With --against: exit with 1 if a cost is over 10 % higher than the other binary's in each of
    /// five runs, unless this file names the workload in backticks
    #[arg(long, value_name = "PATH", requires = "against", conflicts_with_all = ["check", "busy_host"])]
    pub accepted_losses: Option<PathBuf>,
    /// The etcd binary [default: built from tests/etcd]
    #[arg(long, value_name = "PATH")]
    pub etcd: Option<PathBuf>,
    /// Runs per workload, alternating servers [default: 3 for `tools` and for 256-byte workloads
    /// with a target, otherwise 1]
    #[arg(long, value_name = "N", value_parser = up_to::<usize>(1_000))]
    runs: Option<usize>,
    /// Measured time per run, after a warm-up of 1 s [default: 2; for the steady phase of
    /// `kubernetes`, `cold-store` and `browse` 20, of `sessions` 12, of `large`, `pods` and
    /// `single` 10, of `steady` and `delay` 5, of `neighbours` at least 4]
    #[arg(long, value_name = "S", value_parser = up_to::<u64>(3_600))]
    seconds: Option<u64>,
    /// Keys of `load`, `browse`, `tools` and `machine-prepare` [default: 1000000], and of `scale`
    /// [default: 10000000]. The sizes of `neighbours` are in proportion to it [default: 1000000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(100_000_000))]
    keys: Option<u64>,
    /// Pods of the `pods` workloads [default: 40000], and of `cold-store` [default: 30000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(1_000_000))]
    pods: Option<u64>,
    /// Size of the pods of `large-1` [default: 30] and `large-3` [default: 10], such as 2.5
    #[arg(long, value_name = "GB", value_parser = gigabytes)]
    gigabytes: Option<f64>,
    /// Revisions that `watch-catchup` catches up on [default: 100000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(100_000_000))]
    revisions: Option<u64>,
    /// Leases of `lease-grant`, `lease-expiry` and `sessions-leases` [default: 100000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(10_000_000))]
    leases: Option<u64>,
    /// State machine switches in `machine-switch` [default: 100]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(1_000_000))]
    switches: Option<u64>,
    /// Run the workloads that stand for Kubernetes without mutual TLS
    #[arg(long)]
    pub plaintext: bool,
    /// Tell Instar this memory limit, and fail if a member's resident memory ever exceeds it. For
    /// `large`, the memory of each member of either server [default: 4096 and 2048]
    #[arg(long, value_name = "MIB", value_parser = up_to::<u64>(1 << 20))]
    memory_limit: Option<u64>,
    /// A cgroup with the memory controller, in which `large` creates one for each process. Without
    /// it, the memory limit does not cover the page cache
    #[arg(long, value_name = "PATH")]
    cgroup: Option<PathBuf>,
    /// Threads of the load generator
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = up_to::<usize>(64))]
    pub threads: usize,
    /// Parent of the data directories; must be on a disk [default: the target directory]
    #[arg(long, value_name = "PATH")]
    pub data_dir: Option<PathBuf>,
    /// Print the host and the versions above the tables, for docs/contributing/benchmark.md
    #[arg(long, overrides_with = "json")]
    pub markdown: bool,
    /// Print all results as JSON
    #[arg(long)]
    pub json: bool,
    /// Check the results against the targets; exit code 1 if one is missed
    #[arg(long)]
    pub check: bool,
    /// Run only `tools`: backup and restore of --keys keys, and get, with the command-line tools
    #[arg(long)]
    tools: bool,
    /// List the workloads
    #[arg(long)]
    pub list: bool,
    #[arg(long, hide = true)]
    pub serve_floor: Option<u16>,
    #[arg(long, hide = true)]
    pub floor_certificates: Option<PathBuf>,
}

/// The kind of server under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Program {
    Instar,
    Etcd,
    Floor,
}

/// The duration and size of a run. `Options` describes the sizes.
#[derive(Debug, Default)]
pub struct Config {
    pub warm_up: Duration,
    pub measured: Duration,
    /// The length of a scenario's steady phase, or `None` for its default.
    pub steady: Option<Duration>,
    /// How long a scenario waits for the servers to write what they have applied.
    pub flush_time: Duration,
    pub keys: u64,
    pub scale_keys: u64,
    pub pods: usize,
    pub cold_pods: usize,
    /// The size of a large store, or `None` for its default.
    pub gigabytes: Option<f64>,
    pub revisions: u64,
    pub leases: u64,
    pub switches: u64,
    /// The number of values that `module-search` filters.
    pub values: u64,
    pub memory_limit_bytes: Option<u64>,
    pub cgroup: Option<PathBuf>,
    pub is_quick: bool,
    pub is_host_busy: bool,
    pub instarctl: PathBuf,
}

impl Options {
    /// The cluster sizes and workloads to measure, in order.
    pub fn plan(&self) -> Vec<(usize, &'static Workload)> {
        let is_selected = |workload: &&Workload| match &self.workloads[..] {
            _ if self.tools => workload.shape == Shape::Tools,
            [] if self.all => !workload.runs_only_by_name(),
            [] => DEFAULT_WORKLOADS.contains(&workload.name),
            filters => filters.iter().any(|it| workload.is_named(it)),
        };
        let mut plan = Vec::new();
        for workload in WORKLOADS.iter().filter(is_selected) {
            let given = self.members.as_deref().filter(|_| workload.shape != Shape::Tools);
            let sizes = given.unwrap_or(workload.members).iter().filter(|&&it| workload.fits(it));
            plan.extend(sizes.map(|&members| (members, workload)));
        }
        // Scenarios come first, whatever their cluster size.
        plan.sort_by_key(|&(members, workload)| (!workload.is_scenario()).then_some(members));
        plan
    }

    /// How many times each server runs a workload.
    pub fn runs_of(&self, workload: &Workload) -> usize {
        let is_short = !workload.is_scenario() || workload.shape == Shape::Tools;
        let is_repeated = !self.quick && is_short && has_targets(workload);
        self.runs.unwrap_or(if is_repeated && self.accepted_losses.is_none() {
            RUNS_WITH_TARGET
        } else {
            1
        })
    }

    pub fn config(&self) -> Config {
        let size = |given: Option<u64>, quick, full| {
            given.unwrap_or(if self.quick { quick } else { full })
        };
        Config {
            warm_up: Duration::from_millis(size(None, 500, 1_000)),
            measured: Duration::from_secs(size(self.seconds, 1, 2)),
            steady: self.seconds.or(self.quick.then_some(1)).map(Duration::from_secs),
            flush_time: Duration::from_millis(size(None, 500, 1_000)),
            keys: size(self.keys, 50_000, 1_000_000),
            scale_keys: size(self.keys, 50_000, 10_000_000),
            pods: size(self.pods, 4_000, 40_000) as usize,
            cold_pods: size(self.pods, 3_000, 30_000) as usize,
            gigabytes: self.gigabytes,
            revisions: size(self.revisions, 10_000, 100_000),
            leases: size(self.leases, 2_000, 100_000),
            switches: size(self.switches, 10, 100),
            values: size(None, 10_000, 100_000),
            memory_limit_bytes: self.memory_limit.map(|mebibytes| mebibytes << 20),
            cgroup: self.cgroup.clone(),
            is_quick: self.quick,
            is_host_busy: self.busy_host,
            instarctl: self.instarctl.clone().unwrap_or_else(|| {
                std::env::current_exe().unwrap_or_default().with_file_name("instarctl")
            }),
        }
    }
}

fn up_to<T: TryFrom<u64>>(max: u64) -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..=max)
}

fn gigabytes(text: &str) -> Result<f64, &'static str> {
    match text.parse() {
        Ok(size) if (0.001..=500.0).contains(&size) => Ok(size),
        _ => Err("must be a number from 0.001 to 500"),
    }
}

fn workload_filter(filter: &str) -> Result<String, &'static str> {
    if WORKLOADS.iter().any(|workload| workload.is_named(filter)) {
        Ok(filter.to_owned())
    } else {
        Err("no such workload; see --list")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(["bench"].into_iter().chain(line.split_whitespace()))
    }

    fn plan(line: &str) -> Vec<String> {
        let plan = options(line).expect("a good command line").plan();
        plan.iter().map(|(members, workload)| format!("{} {members}", workload.name)).collect()
    }

    #[test]
    fn kubernetes_runs_first_and_scale_only_by_name() {
        assert_eq!(
            plan(""),
            ["kubernetes-500 3", "pods-random 1", "sizes 1", "start 1", "delay 1"]
        );
        let all = plan("--all");
        assert_eq!(all[0], "kubernetes-5000 3");
        assert!(all.contains(&"put-1 3".into()) && !all.contains(&"scale 1".into()));
        assert_eq!(plan("--workloads scale"), ["scale 1"]);
        assert!(!all.contains(&"large-1 1".into()));
        assert_eq!(plan("--workloads large --gigabytes 2.5"), ["large-1 1", "large-3 3"]);
    }

    #[test]
    fn valid_options_are_parsed_and_invalid_ones_rejected() {
        let read = options("--quick --runs 2 --members=3 --workloads list,put-16 --json")
            .expect("a good command line");
        assert_eq!((read.runs_of(&WORKLOADS[0]), read.json), (2, true));
        assert_eq!(plan("--tools --members 3"), ["tools 1"]);
        assert_eq!(
            plan("--members=3 --workloads list,put-16"),
            ["put-16 3", "list-1 3", "list-8 3"]
        );
        assert_eq!(plan("--workloads list"), ["list-1 1", "list-8 1", "list-8 3"]);
        for bad in [
            "--runs 0",
            "--runs",
            "--gigabytes 0",
            "--gigabytes NaN",
            "--members 1,x",
            "--workloads pu",
            "--program x",
            "--json=1",
            "--against a --program etcd",
            "--check --program etcd",
            "--check --busy-host",
            "--all --workloads put",
            "extra",
            "--unknown 3",
        ] {
            assert!(options(bad).is_err(), "{bad} is accepted");
        }
    }
}
