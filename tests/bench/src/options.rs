//! The benchmark's command-line options.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::RangedU64ValueParser;

use super::cluster::Program;
use super::measure::RunConfig;
use super::workload::{DEFAULT_WORKLOADS, WORKLOADS, Workload};

/// The default number of runs for a short workload that has a target. Other workloads run once.
const RUNS_WITH_TARGET: usize = 3;

const PGO_HELP: &str = "`cargo xtask bench` measures the release build, or with --pgo the \
    profile-guided build.";

/// Benchmarks Instar against etcd on this host and prints the ratios of their results.
#[derive(Parser)]
#[command(name = "bench", no_binary_name = true, args_override_self = true, after_help = PGO_HELP)]
struct Arguments {
    /// One short run of each workload (50,000 keys, 10,000 revisions, 2,000 leases, 10 switches,
    /// 10,000 filtered values, 4,000 pods, a fiftieth of the Kubernetes objects)
    #[arg(long)]
    quick: bool,
    /// Check that the workloads run, on a host that has other work: clients wait for the slowest
    /// member, and timeouts are longer. The results are not comparable
    #[arg(long, conflicts_with = "check")]
    busy_host: bool,
    /// Run every workload except `scale`
    #[arg(long, conflicts_with = "workloads")]
    all: bool,
    /// Run only these: names (put-1000) or kinds (put); see --list [default: kubernetes-500,
    /// pods-random, sizes, start, delay]
    #[arg(long, value_name = "A,B", value_delimiter = ',', value_parser = workload_filter)]
    workloads: Vec<String>,
    /// Cluster sizes [default: per workload, see docs/benchmark-method.md]
    #[arg(long, value_name = "1,3", value_delimiter = ',', value_parser = up_to::<usize>(7))]
    members: Option<Vec<usize>>,
    /// Measure one server only: instar, etcd, or floor (a no-op server)
    #[arg(long, value_name = "NAME", value_parser = program, conflicts_with_all = ["against", "check"])]
    program: Option<Program>,
    /// The Instar binary [default: next to this binary]
    #[arg(long, value_name = "PATH")]
    instar: Option<PathBuf>,
    /// The instarctl that installs the standard modules [default: next to this binary]
    #[arg(long, value_name = "PATH")]
    instarctl: Option<PathBuf>,
    /// Compare with this Instar binary instead of etcd
    #[arg(long, value_name = "PATH")]
    against: Option<PathBuf>,
    /// The etcd binary [default: built from tests/etcd]
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Runs per workload, alternating servers [default: 3 for 256-byte workloads with a target,
    /// otherwise 1]
    #[arg(long, value_name = "N", value_parser = up_to::<usize>(1_000))]
    runs: Option<usize>,
    /// Measured time per run, after a warm-up of 1 s [default: 2; for the steady phase of
    /// `kubernetes` and `browse` 20, of `pods` 10, of `delay` 5]
    #[arg(long, value_name = "S", value_parser = up_to::<u64>(3_600))]
    seconds: Option<u64>,
    /// Keys of `load`, `browse` and `machine-prepare` [default: 1000000], and of `scale` [default:
    /// 10000000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(100_000_000))]
    keys: Option<u64>,
    /// Pods of the `pods` workloads [default: 40000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(1_000_000))]
    pods: Option<u64>,
    /// Revisions that `watch-catchup` catches up on [default: 100000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(100_000_000))]
    revisions: Option<u64>,
    /// Leases of `lease-grant` and `lease-expiry` [default: 100000]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(10_000_000))]
    leases: Option<u64>,
    /// State machine switches in `machine-switch` [default: 100]
    #[arg(long, value_name = "N", value_parser = up_to::<u64>(1_000_000))]
    switches: Option<u64>,
    /// Threads of the load generator
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = up_to::<usize>(64))]
    threads: usize,
    /// Parent of the data directories; must be on a disk [default: the target directory]
    #[arg(long, value_name = "PATH")]
    data_dir: Option<PathBuf>,
    /// Print tables for docs/benchmark.md
    #[arg(long, overrides_with = "json")]
    markdown: bool,
    /// Print all results as JSON
    #[arg(long)]
    json: bool,
    /// Check the results against the targets; exit code 1 if one is missed
    #[arg(long)]
    check: bool,
    /// Measure the command-line tools instead: backup and restore of --keys keys, and get
    #[arg(long)]
    tools: bool,
    /// List the workloads
    #[arg(long)]
    list: bool,
    #[arg(long, hide = true)]
    serve_floor: Option<u16>,
}

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Text,
    Markdown,
    Json,
}

/// The parsed options.
#[derive(Debug)]
pub struct Options {
    pub workloads: Vec<&'static Workload>,
    /// The cluster sizes, or `None` for each workload's default.
    pub members: Option<Vec<usize>>,
    /// The only server to measure, or `None` for a comparison.
    pub only: Option<Program>,
    pub instar: Option<PathBuf>,
    pub against: Option<PathBuf>,
    pub etcd: Option<PathBuf>,
    /// The number of runs, or `None` for each workload's default.
    pub runs: Option<usize>,
    pub config: RunConfig,
    pub data_dir: Option<PathBuf>,
    pub format: Format,
    pub check: bool,
    /// Measure the command-line tools instead of the workloads.
    pub tools: bool,
}

/// The action that the command line selects.
#[derive(Debug)]
pub enum Action {
    Measure(Box<Options>),
    List,
    /// Internal: run the no-op server on this port.
    ServeFloor(u16),
}

impl Options {
    /// The cluster sizes and workloads to measure, in order.
    pub fn plan(&self) -> Vec<(usize, &'static Workload)> {
        let mut plan = Vec::new();
        for &members in self.members.as_deref().unwrap_or(&[1, 3]) {
            let is_wanted = |workload: &&&'static Workload| match self.members {
                Some(_) => workload.fits(members),
                None => workload.members.contains(&members),
            };
            let wanted = self.workloads.iter().filter(is_wanted);
            plan.extend(wanted.map(|&workload| (members, workload)));
        }
        // Scenarios come first, whatever their cluster size.
        plan.sort_by_key(|(_, workload)| {
            let position = WORKLOADS.iter().position(|it| it.name == workload.name);
            position.filter(|_| workload.is_scenario()).unwrap_or(usize::MAX)
        });
        plan
    }

    /// How many times each server runs a workload or the tools.
    pub fn runs_of(&self, has_target: bool) -> usize {
        self.runs.unwrap_or(if has_target { RUNS_WITH_TARGET } else { 1 })
    }
}

impl Arguments {
    fn run_config(&self) -> RunConfig {
        let size = |given: Option<u64>, quick, full| {
            given.unwrap_or(if self.quick { quick } else { full })
        };
        RunConfig {
            warm_up: Duration::from_millis(size(None, 500, 1_000)),
            measured: Duration::from_secs(size(self.seconds, 1, 2)),
            keys: size(self.keys, 50_000, 1_000_000),
            revisions: size(self.revisions, 10_000, 100_000),
            leases: size(self.leases, 2_000, 100_000),
            switches: size(self.switches, 10, 100),
            values: size(None, 10_000, 100_000),
            steady: self.seconds.or(self.quick.then_some(1)).map(Duration::from_secs),
            pods: size(self.pods, 4_000, 40_000) as usize,
            scale_keys: size(self.keys, 50_000, 10_000_000),
            is_quick: self.quick,
            is_host_busy: self.busy_host,
            threads: self.threads,
            instarctl: self.instarctl.clone().unwrap_or_else(|| {
                std::env::current_exe().unwrap_or_default().with_file_name("instarctl")
            }),
        }
    }

    fn into_options(self) -> Options {
        let is_selected = |workload: &&Workload| match &self.workloads[..] {
            [] if self.all => !workload.runs_only_by_name(),
            [] => DEFAULT_WORKLOADS.contains(&workload.name),
            filters => filters.iter().any(|it| workload.is_named(it)),
        };
        let format = match (self.json, self.markdown) {
            (true, _) => Format::Json,
            (_, true) => Format::Markdown,
            _ => Format::Text,
        };
        Options {
            workloads: WORKLOADS.iter().filter(is_selected).collect(),
            config: self.run_config(),
            members: self.members,
            only: self.program,
            instar: self.instar,
            against: self.against,
            etcd: self.etcd,
            runs: self.runs.or(self.quick.then_some(1)),
            data_dir: self.data_dir,
            format,
            check: self.check,
            tools: self.tools,
        }
    }
}

/// Parses a command line without the binary's name.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Action, clap::Error> {
    let arguments = Arguments::try_parse_from(arguments)?;
    Ok(match arguments.serve_floor {
        Some(port) => Action::ServeFloor(port),
        None if arguments.list => Action::List,
        None => Action::Measure(Box::new(arguments.into_options())),
    })
}

fn up_to<T: TryFrom<u64>>(max: u64) -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..=max)
}

fn program(name: &str) -> Result<Program, &'static str> {
    match name {
        "instar" => Ok(Program::Instar),
        "etcd" => Ok(Program::Etcd),
        "floor" => Ok(Program::Floor),
        _ => Err("use instar, etcd or floor"),
    }
}

fn workload_filter(filter: &str) -> Result<String, &'static str> {
    match WORKLOADS.iter().any(|workload| workload.is_named(filter)) {
        true => Ok(filter.to_owned()),
        false => Err("no such workload; see --list"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<Box<Options>, String> {
        match parse(line.split_whitespace().map(str::to_owned)) {
            Ok(Action::Measure(options)) => Ok(options),
            Ok(other) => Err(format!("{other:?}")),
            Err(error) => Err(error.to_string()),
        }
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
    }

    #[test]
    fn valid_options_are_parsed_and_invalid_ones_rejected() {
        let read = options("--quick --runs 2 --members=3 --workloads list,put-16 --json")
            .expect("a good command line");
        assert_eq!((read.runs, read.format), (Some(2), Format::Json));
        let names: Vec<&str> = read.workloads.iter().map(|workload| workload.name).collect();
        assert_eq!(names, ["put-16", "list-1", "list-8"]);
        assert_eq!(
            plan("--members=3 --workloads list,put-16"),
            ["put-16 3", "list-1 3", "list-8 3"]
        );
        assert_eq!(plan("--workloads list"), ["list-1 1", "list-8 1", "list-8 3"]);
        for bad in [
            "--runs 0",
            "--runs",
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
