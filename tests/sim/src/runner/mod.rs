//! The command line: runs many seeds, replays one, or looks for the planted bugs.

mod bugs;
mod child;
mod components;
mod pool;
mod single;
mod totals;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use instar_env::Bug;

use self::child::Job;
use self::totals::Totals;
use crate::plan::{FIRST_LONG_SEED, Operator};
use crate::world::trace::Detail;

/// The seeds that once found a fault.
const FAILED_SEEDS: &str = include_str!("../../failed-seeds.txt");
/// How many seeds `--check` runs twice.
const REPLAYED_SEEDS: u64 = 6;
/// Names that `--bug` accepts for compatibility, and why each mistake no longer does harm.
const HARMLESS_BUGS: [(&str, &str); 2] = [
    ("JointConfigurationKept", "no membership change begins a joint configuration"),
    ("LeaderRestored", "openraft never lets a restarted leader reuse a log ID"),
];

/// Simulates clusters under faults, on all cores. Without options, runs new seeds for a minute.
#[derive(clap::Parser)]
#[command(name = "cargo xtask sim")]
pub struct Options {
    /// Replay this seed, and print its timeline
    #[arg(long, conflicts_with_all = ["seconds", "seeds", "from", "bugs", "check"])]
    seed: Option<u64>,
    /// With --seed: also print debug lines, and the logs of openraft and other dependencies
    #[arg(long, requires = "seed")]
    verbose: bool,
    /// Stop after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Stop after this many seeds
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed [default: a random one]
    #[arg(long)]
    from: Option<u64>,
    /// Choose the first seed among the long runs, whose faults last 10 to 30 simulated minutes
    #[arg(long, conflicts_with_all = ["seed", "from"])]
    long: bool,
    /// Skip the seeds that have no operator
    #[arg(long, conflicts_with_all = ["seed", "bugs"])]
    operator: bool,
    /// Plant this bug in the server
    #[arg(long, value_name = "NAME", value_parser = bug_named)]
    bug: Option<NamedBug>,
    /// Find each planted bug (or that of --bug) N times, and print the median number of seeds
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "3",
          value_parser = clap::value_parser!(u64).range(1..), conflicts_with_all = ["seconds", "check"])]
    bugs: Option<u64>,
    /// First run the seeds that once failed, and check that replays are exact
    #[arg(long)]
    check: bool,
    /// Where compiled components are kept
    #[arg(long, value_name = "DIRECTORY", default_value = "target/sim")]
    cache: PathBuf,
    /// Run the seed in this directory, and print its report for the runner
    #[arg(long, hide = true, requires = "seed")]
    in_directory: Option<PathBuf>,
    #[arg(long, hide = true)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum NamedBug {
    Planted(Bug),
    Harmless(&'static str),
}

fn bug_named(name: &str) -> Result<NamedBug, String> {
    if let Some((_, why)) = HARMLESS_BUGS.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
        return Ok(NamedBug::Harmless(why));
    }
    match Bug::ALL.iter().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(name)) {
        Some(bug) => Ok(NamedBug::Planted(*bug)),
        None => Err(format!("the bugs are {:?}", Bug::ALL)),
    }
}

pub fn run(options: &Options) -> Result<()> {
    let cache = std::path::absolute(&options.cache)?;
    let detail = match (options.quiet, options.verbose) {
        (true, _) => Detail::Nothing,
        (false, false) => Detail::Timeline,
        (false, true) => Detail::Verbose,
    };
    let bug = match options.bug {
        None => None,
        Some(NamedBug::Planted(bug)) => Some(bug),
        Some(NamedBug::Harmless(why)) => {
            println!("this bug would have no effect, so it is not planted: {why}");
            if options.bugs.is_some() {
                return Ok(());
            }
            None
        }
    };
    let job = |seed| Job { seed, bug, detail: Detail::Nothing, cache: cache.clone() };
    if let (Some(seed), Some(directory)) = (options.seed, &options.in_directory) {
        return single::run(Job { detail, ..job(seed) }, directory);
    }
    components::compile(&cache)?;
    if let Some(seed) = options.seed {
        return replay(&Job { detail, ..job(seed) });
    }
    let lowest = if options.long { FIRST_LONG_SEED } else { 0 };
    let from = options.from.unwrap_or_else(|| lowest + rand::random_range(0..FIRST_LONG_SEED / 2));
    if let Some(times) = options.bugs {
        return bugs::find_all(&job(from), times, options.seeds);
    }
    let mut totals = Totals::default();
    if options.check {
        check_replays((from..).take(REPLAYED_SEEDS as usize).map(job))?;
        pool::run(failed_seeds()?.into_iter().map(job), |job, report| totals.add(job, report))?;
    }
    let seconds = options.seconds.or(options.seeds.is_none().then_some(60));
    let time = seconds.map_or(Duration::MAX, Duration::from_secs);
    println!("running seeds from {from}");
    // Not earlier, or the checks could use up the time, and no further seed would run.
    let began = Instant::now();
    let seeds = (from..from.saturating_add(options.seeds.unwrap_or(u64::MAX))).map(job);
    let seeds = seeds.filter(|job| !options.operator || Operator::is_in(job.seed));
    pool::run(seeds.take_while(|_| began.elapsed() < time), |job, report| totals.add(job, report))?;
    totals.finish()
}

fn replay(job: &Job) -> Result<()> {
    let report = job.run()?;
    println!("simulated {:.1?}; digest of the trace: {}", report.simulated, report.digest);
    match report.violation {
        Some(violation) => bail!("seed {} failed: {violation}", job.seed),
        None => println!("seed {} passed", job.seed),
    }
    Ok(())
}

/// Runs each seed twice, and compares the traces.
fn check_replays(jobs: impl Iterator<Item = Job> + Send) -> Result<()> {
    let mut digests = std::collections::BTreeMap::<u64, Vec<String>>::new();
    pool::run(jobs.flat_map(|job| [job.clone(), job]), |job, report| {
        digests.entry(job.seed).or_default().push(report.digest);
    })?;
    for (seed, digests) in &digests {
        ensure!(
            digests[0] == digests[1],
            "two runs of seed {seed} differ; to see where, compare the output of two runs of \
             `cargo xtask sim --seed {seed} --verbose`"
        );
    }
    println!("{} seeds ran twice, each with the same trace", digests.len());
    Ok(())
}

fn failed_seeds() -> Result<Vec<u64>> {
    let lines = FAILED_SEEDS.lines().filter(|line| !line.starts_with('#'));
    let seeds = lines.filter_map(|line| line.split_whitespace().next());
    seeds.map(|seed| seed.parse().with_context(|| format!("failed-seeds.txt: {seed}"))).collect()
}
