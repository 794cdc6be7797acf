//! Runs cases: several at a time, each in a scratch directory, with a time limit.
//!
//! After a failure the scratch directory is kept and the ends of the logs in it are shown.

use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

use super::{Case, Scene, Turn, Verdict, logs, say};
use crate::cluster::Program;

/// The longest a case may take, times the campaign factor.
const CASE_WITHIN: Duration = Duration::from_secs(300);
/// How many cases the summary names as the slowest.
const SLOWEST_SHOWN: usize = 10;
/// Where scratch directories go if it is there: memory, because nothing here measures a disk, and a
/// process that is killed loses nothing it has written.
const MEMORY: &str = "/dev/shm";

/// A case, and the seed that it is to run with.
type Run<'c> = (&'c Case, u64);

/// How a case ended.
struct Outcome {
    name: &'static str,
    seed: u64,
    took: Duration,
    verdict: Result<Verdict>,
}

/// Runs those of `cases` whose names contain one of the command line's words (all without words);
/// `--list` lists them, and `--test-threads=N` has N run at a time, one more than there are processors without it. Other
/// flags of the standard harness are accepted and ignored. With `INSTAR_SEEDS=N` there are N runs, with consecutive seeds, in
/// which the cases take turns.
pub fn run(cases: &[Case]) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&String> = arguments.iter().filter(|word| !word.starts_with('-')).collect();
    let is_wanted = |case: &&Case| {
        words.is_empty() || words.iter().any(|word| case.name.contains(word.as_str()))
    };
    let wanted: Vec<&Case> = cases.iter().filter(is_wanted).collect();
    if arguments.iter().any(|word| word == "--list") {
        wanted.iter().for_each(|case| println!("{}: test", case.name));
        return ExitCode::SUCCESS;
    }
    let asked = arguments.iter().find_map(|word| word.strip_prefix("--test-threads="));
    let processors = thread::available_parallelism().map_or(1, usize::from);
    // Cases often wait for something.
    let at_once = asked.and_then(|number| number.parse().ok()).unwrap_or(processors + 1).max(1);
    if let Err(error) = end_when_interrupted() {
        say(&format!("no signal can be handled: {error}"));
        return ExitCode::FAILURE;
    }
    let mut runs = match with_seeds(&wanted) {
        Ok(runs) => runs,
        Err(error) => {
            say(&format!("{error:#}"));
            return ExitCode::FAILURE;
        }
    };
    runs.sort_by_key(|(case, _)| case.turn);
    let (beside, alone) = runs.split_at(runs.partition_point(|(case, _)| case.turn != Turn::Alone));
    let mut outcomes = run_all(beside, at_once);
    outcomes.extend(run_all(alone, 1));
    summary(outcomes)
}

/// The value of an environment variable, if it is set.
fn number(name: &str) -> Result<Option<u64>> {
    let parsed = std::env::var(name).ok().map(|text| text.parse());
    parsed.transpose().with_context(|| format!("{name} must be a number"))
}

fn with_seeds<'c>(cases: &[&'c Case]) -> Result<Vec<Run<'c>>> {
    let first = number("INSTAR_SEED")?;
    let cases = cases.iter().copied();
    let Some(count) = number("INSTAR_SEEDS")? else {
        return Ok(cases.map(|case| (case, first.unwrap_or_else(rand::random))).collect());
    };
    let first = first.unwrap_or_else(rand::random);
    Ok(cases.cycle().zip((0..count).map(|run| first.wrapping_add(run))).collect())
}

/// Whoever is started in the background ignores Ctrl-C, and so does all that it starts; but some cases type it. What a
/// process handles itself its children do not inherit.
fn end_when_interrupted() -> std::io::Result<()> {
    /// A shell's for a program that was interrupted.
    const INTERRUPTED: i32 = 130;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut interrupts = {
        let _context = runtime.enter();
        signal(SignalKind::interrupt())?
    };
    thread::spawn(move || {
        runtime.block_on(interrupts.recv());
        std::process::exit(INTERRUPTED);
    });
    Ok(())
}

/// Runs all of them, so many at a time, and begins them in their order.
fn run_all(cases: &[Run<'_>], at_once: usize) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let take = || cases.get(next.fetch_add(1, Ordering::Relaxed));
    let worker =
        || std::iter::from_fn(take).map(|(case, seed)| observed(case, *seed)).collect::<Vec<_>>();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once).map(|_| scope.spawn(worker)).collect();
        let ended = workers.into_iter().map(|worker| worker.join());
        ended.flat_map(|outcomes| outcomes.expect("a case panics in a thread of its own")).collect()
    })
}

/// Runs one, and says when it begins and how it ended.
fn observed(case: &Case, seed: u64) -> Outcome {
    let name = case.name;
    say(&format!("{name} ..."));
    let started = Instant::now();
    let verdict = run_one(case, seed);
    let took = started.elapsed();
    match &verdict {
        Ok(Verdict::Passed) => say(&format!("{name} ok ({:.1} s)", took.as_secs_f64())),
        Ok(Verdict::Skipped(reason)) => say(&format!("{name} skipped: {reason}")),
        Err(error) => say(&format!("{name} FAILED ({:.1} s): {error:#}", took.as_secs_f64())),
    }
    Outcome { name, seed, took, verdict }
}

/// Says how many ended how, and which took longest.
fn summary(mut outcomes: Vec<Outcome>) -> ExitCode {
    outcomes.sort_by_key(|outcome| std::cmp::Reverse(outcome.took));
    if outcomes.len() > SLOWEST_SHOWN {
        say("\nthe slowest:");
        for Outcome { name, took, .. } in &outcomes[..SLOWEST_SHOWN] {
            say(&format!("  {:5.1} s  {name}", took.as_secs_f64()));
        }
    }
    let (mut failed, mut skipped) = (Vec::new(), Vec::new());
    for Outcome { name, seed, verdict, .. } in &outcomes {
        match verdict {
            Ok(Verdict::Passed) => {}
            Ok(Verdict::Skipped(reason)) => skipped.push(format!("  skipped: {name}: {reason}")),
            Err(error) => {
                let reason = error.to_string();
                let reason = reason.lines().next().unwrap_or_default();
                failed.push(format!("  failed: {name}, INSTAR_SEED={seed}: {reason:.150}"));
            }
        }
    }
    let passed = outcomes.len() - failed.len() - skipped.len();
    say(&format!("\n{passed} passed, {} failed, {} skipped", failed.len(), skipped.len()));
    failed.iter().chain(&skipped).for_each(|line| say(line));
    let skips_allowed = std::env::var_os("CI").is_none();
    if !skips_allowed && !skipped.is_empty() {
        say("CI is set: a skip is a failure");
    }
    if failed.is_empty() && (skips_allowed || skipped.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs a case on a thread and a runtime of its own, so that its panics and its tasks end with it.
fn run_one(case: &Case, seed: u64) -> Result<Verdict> {
    let scratch = scratch()?;
    let scene = Scene {
        case: case.name,
        subject: Program::under_test()?,
        directory: scratch.path().to_owned(),
        campaign: number("INSTAR_CAMPAIGN")?.unwrap_or(1).max(1),
        seed,
    };
    let within = CASE_WITHIN * u32::try_from(scene.campaign)?;
    let run = case.run;
    let thread = thread::spawn(move || -> Result<Verdict> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .context("start a runtime")?;
        let verdict = runtime.block_on(async { tokio::time::timeout(within, run(scene)).await });
        runtime.shutdown_timeout(Duration::from_secs(1));
        verdict.map_err(|_| anyhow!("it did not end within {} s", within.as_secs()))?
    });
    let verdict = match thread.join() {
        Ok(verdict) => verdict,
        Err(panic) => Err(anyhow!("panicked: {}", panic_text(panic.as_ref()))),
    };
    if verdict.is_err() {
        // In one piece: other cases go on printing.
        say(&format!(
            "{}    kept: {}\n    again: INSTAR_SEED={seed} cargo test --release -p tests --test e2e -- {}",
            logs::ends(scratch.path()),
            scratch.keep().display(),
            case.name
        ));
    }
    verdict
}

fn scratch() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("instar-e2e-");
    let made = match Path::new(MEMORY).is_dir() {
        true => builder.tempdir_in(MEMORY),
        false => builder.tempdir(),
    };
    made.context("make a scratch directory")
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no text)")
}
