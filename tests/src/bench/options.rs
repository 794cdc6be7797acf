//! The benchmark's command-line options.

use std::path::PathBuf;
use std::time::Duration;

use super::cluster::Program;
use super::error::BenchError;
use super::measure::RunConfig;
use super::workload::{WORKLOADS, Workload};

/// The default number of runs for a workload that has a target. Other workloads run once.
const RUNS_WITH_TARGET: usize = 3;

/// What `--help` prints.
pub const HELP: &str = "\
Benchmarks Instar against etcd on this host and prints the ratios of their results.

  --quick             one short run of each workload (50,000 keys, 10,000 revisions, 2,000 leases, 10 switches)
  --workloads A,B     run only these: names (put-1000) or kinds (put); see --list
  --members 1,3       cluster sizes (default: per workload, see docs/benchmark.md)
  --program NAME      measure one server only: instar, etcd, or floor (a no-op server)
  --instar PATH       the Instar binary (default: next to this binary)
  --against PATH      compare with this Instar binary instead of etcd
  --etcd PATH         the etcd binary (default: built from tests/etcd)
  --runs N            runs per workload, alternating servers (default 3; 1 if it has no target)
  --seconds S         measured time per run (default 2, after a 1 s warm-up)
  --keys N            keys of `load` and `machine-prepare` (default 1000000)
  --revisions N       revisions that `watch-catchup` catches up on (default 100000)
  --leases N          leases of `lease-grant` and `lease-expiry` (default 100000)
  --switches N        state machine switches in `machine-switch` (default 100)
  --threads N         threads of the load generator (default 1)
  --data-dir PATH     parent of the data directories; must be on a disk (default: the target directory)
  --markdown          print tables for docs/benchmark.md
  --json              print all results as JSON
  --check             check the results against the targets; exit code 1 if one is missed
  --tools             measure the command-line tools instead: backup and restore of --keys keys, and get
  --list              list the workloads
  --help              print this help
";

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
pub enum Wanted {
    Measure(Box<Options>),
    Help,
    List,
    /// Internal: run the no-op server on this port.
    ServeFloor(u16),
}

impl Default for Options {
    fn default() -> Self {
        Self {
            workloads: WORKLOADS.iter().collect(),
            members: None,
            only: None,
            instar: None,
            against: None,
            etcd: None,
            runs: None,
            config: RunConfig {
                warm_up: Duration::from_secs(1),
                measured: Duration::from_secs(2),
                keys: 1_000_000,
                revisions: 100_000,
                leases: 100_000,
                switches: 100,
                threads: 1,
            },
            data_dir: None,
            format: Format::Text,
            check: false,
            tools: false,
        }
    }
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
        plan
    }

    /// How many times each server runs a workload or the tools.
    pub fn runs_of(&self, has_target: bool) -> usize {
        self.runs.unwrap_or(if has_target { RUNS_WITH_TARGET } else { 1 })
    }
}

/// Reads a command line (without the program's name). Later options win over earlier ones.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Wanted, BenchError> {
    let mut options = Options::default();
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let (name, attached) = match argument.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (argument, None),
        };
        match flag(&mut options, &name, attached.is_some())? {
            Flag::Done(wanted) => return Ok(wanted),
            Flag::Set => continue,
            Flag::TakesValue => {}
        }
        let value = attached.or_else(|| arguments.next());
        let value = value.ok_or_else(|| BenchError::Usage(format!("{name} needs a value")))?;
        if name == "--serve-floor" {
            return Ok(Wanted::ServeFloor(number(&name, &value, u64::from(u16::MAX))? as u16));
        }
        set(&mut options, &name, &value)?;
    }
    if options.only.is_some() && options.against.is_some() {
        return Err(BenchError::Usage("--program and --against exclude each other".into()));
    }
    if options.only.is_some() && options.check {
        return Err(BenchError::Usage("--check needs two programs to compare".into()));
    }
    Ok(Wanted::Measure(Box::new(options)))
}

enum Flag {
    Done(Wanted),
    Set,
    TakesValue,
}

/// Options without a value.
fn flag(options: &mut Options, name: &str, has_value: bool) -> Result<Flag, BenchError> {
    let done = match name {
        "--help" | "-h" => Flag::Done(Wanted::Help),
        "--list" => Flag::Done(Wanted::List),
        "--quick" => {
            options.runs = Some(1);
            options.config.warm_up = Duration::from_millis(500);
            options.config.measured = Duration::from_secs(1);
            options.config.keys = 50_000;
            options.config.revisions = 10_000;
            options.config.leases = 2_000;
            options.config.switches = 10;
            Flag::Set
        }
        "--markdown" => {
            options.format = Format::Markdown;
            Flag::Set
        }
        "--json" => {
            options.format = Format::Json;
            Flag::Set
        }
        "--check" => {
            options.check = true;
            Flag::Set
        }
        "--tools" => {
            options.tools = true;
            Flag::Set
        }
        "--serve-floor" => return Ok(Flag::TakesValue),
        // The help is the list of what there is.
        _ if HELP.contains(&format!("\n  {name} ")) => return Ok(Flag::TakesValue),
        _ => return Err(BenchError::Usage(format!("there is no option {name}"))),
    };
    if has_value {
        return Err(BenchError::Usage(format!("{name} takes no value")));
    }
    Ok(done)
}

/// Options with a value.
fn set(options: &mut Options, name: &str, value: &str) -> Result<(), BenchError> {
    match name {
        "--workloads" => {
            options.workloads = named(value)?;
        }
        "--members" => {
            let count = |text: &str| number(name, text, 7).map(|count| count as usize);
            options.members = Some(value.split(',').map(count).collect::<Result<_, _>>()?);
        }
        "--program" => {
            options.only = Some(match value {
                "instar" => Program::Instar,
                "etcd" => Program::Etcd,
                "floor" => Program::Floor,
                _ => return Err(BenchError::Usage(format!("there is no program {value:?}"))),
            });
        }
        "--instar" => options.instar = Some(value.into()),
        "--against" => options.against = Some(value.into()),
        "--etcd" => options.etcd = Some(value.into()),
        "--data-dir" => options.data_dir = Some(value.into()),
        "--runs" => options.runs = Some(number(name, value, 1_000)? as usize),
        "--seconds" => options.config.measured = Duration::from_secs(number(name, value, 3_600)?),
        "--keys" => options.config.keys = number(name, value, 100_000_000)?,
        "--revisions" => options.config.revisions = number(name, value, 100_000_000)?,
        "--leases" => options.config.leases = number(name, value, 10_000_000)?,
        "--switches" => options.config.switches = number(name, value, 1_000_000)?,
        "--threads" => options.config.threads = number(name, value, 64)? as usize,
        _ => return Err(BenchError::Usage(format!("there is no option {name}"))),
    }
    Ok(())
}

fn number(name: &str, text: &str, most: u64) -> Result<u64, BenchError> {
    let number = text.parse().ok().filter(|number| (1..=most).contains(number));
    number.ok_or_else(|| BenchError::Usage(format!("{name} {text:?} is not within 1 to {most}")))
}

fn named(filters: &str) -> Result<Vec<&'static Workload>, BenchError> {
    for filter in filters.split(',') {
        if !WORKLOADS.iter().any(|workload| workload.is_named(filter)) {
            return Err(BenchError::Usage(format!("there is no workload {filter:?} (see --list)")));
        }
    }
    let wanted = |workload: &&Workload| filters.split(',').any(|filter| workload.is_named(filter));
    Ok(WORKLOADS.iter().filter(wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<Box<Options>, String> {
        match parse(line.split_whitespace().map(str::to_owned)) {
            Ok(Wanted::Measure(options)) => Ok(options),
            Ok(other) => Err(format!("{other:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    fn plan(line: &str) -> Vec<String> {
        let plan = options(line).expect("a good command line").plan();
        plan.iter().map(|(members, workload)| format!("{} {members}", workload.name)).collect()
    }

    #[test]
    fn every_option_in_the_help_is_accepted() {
        for line in HELP.lines().filter_map(|line| line.strip_prefix("  --")) {
            let name = line.split_whitespace().next().unwrap_or_default();
            let error = options(&format!("--{name} 1")).err().unwrap_or_default();
            assert!(!error.contains("no option --"), "{error}");
            assert!(!error.contains("needs a value"), "{error}");
        }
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
            "extra",
            "--unknown 3",
        ] {
            assert!(options(bad).is_err(), "{bad} is accepted");
        }
    }
}
