//! The test runner: runs cases concurrently, each with a scratch directory and a timeout.
//!
//! When a case fails, the runner keeps its scratch directory and prints the tails of the logs in
//! it.

use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

use super::select::{Pair, is_selected, with_conditions};
use super::{Case, Schedule, TestContext, Tier, Verdict, logs, print_line};
use crate::cluster::{Program, StaticServer, Switch};

/// The timeout of a case, before it is multiplied by `INSTAR_CAMPAIGN`.
const CASE_TIMEOUT: Duration = Duration::from_secs(300);
/// The same for a slow case, and for one that compiles, perhaps in parallel with other builds.
const LONG_TIMEOUT: Duration = Duration::from_secs(1_200);
/// How many of the slowest cases the summary lists.
const SLOWEST_SHOWN: usize = 10;
/// Scratch directories go on this tmpfs if it exists. No case measures disk performance, and
/// killing a process does not lose data that it has written.
const TMPFS: &str = "/dev/shm";

/// A case with its condition, and its seed.
type Run<'c> = (Pair<'c>, u64);

/// The result of one run.
struct Outcome {
    name: String,
    seed: u64,
    took: Duration,
    verdict: Result<Verdict>,
}

/// Runs the cases that the command line selects: see `select`.
///
/// `--list` lists them instead. `--test-threads=N` sets the concurrency, which defaults to the
/// number of CPUs plus one. Other libtest flags are accepted and ignored. `INSTAR_SEEDS=N` makes N
/// runs with consecutive seeds, cycling through the selected cases. With `--require-match`, a word
/// that selects no case is an error. `on_skip` gets the name and the reason of each skipped case.
pub fn run(cases: &[Case], on_skip: fn(&str, &str)) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let wanted: Vec<&Case> = cases.iter().filter(|case| is_selected(case, &arguments)).collect();
    if arguments.iter().any(|word| word == "--list") {
        wanted.iter().for_each(|case| println!("{}: test", case.name));
        return ExitCode::SUCCESS;
    }
    let is_unmatched = |word: &&String| {
        !word.starts_with('-') && !wanted.iter().any(|case| case.name.contains(word.as_str()))
    };
    if arguments.iter().any(|word| word == "--require-match")
        && let Some(word) = arguments.iter().find(is_unmatched)
    {
        print_line(&format!("{word} selects no case; --list shows them"));
        return ExitCode::FAILURE;
    }
    let requested = arguments.iter().find_map(|word| word.strip_prefix("--test-threads="));
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    // Cases spend much of their time waiting, so use one extra thread.
    let concurrency = requested.and_then(|number| number.parse().ok()).unwrap_or(cpus + 1).max(1);
    if let Err(error) = exit_on_interrupt() {
        print_line(&format!("cannot install the SIGINT handler: {error}"));
        return ExitCode::FAILURE;
    }
    let mut runs = match with_seeds(&wanted, &arguments) {
        Ok(runs) => runs,
        Err(error) => {
            print_line(&format!("{error:#}"));
            return ExitCode::FAILURE;
        }
    };
    runs.sort_by_key(|((case, _), _)| case.schedule);
    let first_of = |schedule| runs.partition_point(|((case, _), _)| case.schedule < schedule);
    let (parallel, exclusive) = (first_of(Schedule::Early), first_of(Schedule::Alone));
    let mut outcomes = run_all(&runs[..parallel], concurrency);
    outcomes.extend(run_all(&runs[parallel..exclusive], concurrency));
    outcomes.extend(run_all(&runs[exclusive..], 1));
    for outcome in &outcomes {
        if let Ok(Verdict::Skipped(reason)) = &outcome.verdict {
            on_skip(&outcome.name, reason);
        }
    }
    summary(outcomes)
}

/// The value of an environment variable, if it is set.
fn number(name: &str) -> Result<Option<u64>> {
    let parsed = std::env::var(name).ok().map(|text| text.parse());
    parsed.transpose().with_context(|| format!("{name} must be a number"))
}

fn with_seeds<'c>(cases: &[&'c Case], arguments: &[String]) -> Result<Vec<Run<'c>>> {
    let first = number("INSTAR_SEED")?;
    let cases = with_conditions(cases, arguments)?.into_iter();
    let Some(count) = number("INSTAR_SEEDS")? else {
        return Ok(cases.map(|case| (case, first.unwrap_or_else(rand::random))).collect());
    };
    let first = first.unwrap_or_else(rand::random);
    Ok(cases.cycle().zip((0..count).map(|run| first.wrapping_add(run))).collect())
}

/// Installs a SIGINT handler that exits the process.
///
/// A background process ignores SIGINT, and its children inherit that, but some cases send Ctrl-C
/// to a child. With a handler installed, children get the default disposition instead.
fn exit_on_interrupt() -> std::io::Result<()> {
    /// The exit code that shells report for SIGINT.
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

/// Runs the cases on `concurrency` threads, starting them in order.
fn run_all(cases: &[Run<'_>], concurrency: usize) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let take = || cases.get(next.fetch_add(1, Ordering::Relaxed));
    let worker = || {
        std::iter::from_fn(take)
            .map(|(pair, seed)| run_and_report(*pair, *seed))
            .collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..concurrency).map(|_| scope.spawn(worker)).collect();
        let ended = workers.into_iter().map(|worker| worker.join());
        ended.flat_map(|outcomes| outcomes.expect("a case panics only on its own thread")).collect()
    })
}

/// The arguments that select this pair.
fn name((case, condition): Pair<'_>) -> String {
    match condition {
        Some((condition, _)) => format!("{} --under={condition}", case.name),
        None => case.name.to_owned(),
    }
}

/// Runs one case and prints its start and its result.
fn run_and_report(pair: Pair<'_>, seed: u64) -> Outcome {
    let name = name(pair);
    print_line(&format!("{name} ..."));
    let started = Instant::now();
    let verdict = run_one(pair, seed);
    let took = started.elapsed();
    match &verdict {
        Ok(Verdict::Passed) => print_line(&format!("{name} ok ({:.1} s)", took.as_secs_f64())),
        Ok(Verdict::Skipped(reason)) => print_line(&format!("{name} skipped: {reason}")),
        Err(error) => {
            print_line(&format!("{name} FAILED ({:.1} s): {error:#}", took.as_secs_f64()))
        }
    }
    Outcome { name, seed, took, verdict }
}

/// Prints the totals and the slowest cases.
fn summary(mut outcomes: Vec<Outcome>) -> ExitCode {
    outcomes.sort_by_key(|outcome| std::cmp::Reverse(outcome.took));
    if outcomes.len() > SLOWEST_SHOWN {
        print_line("\nslowest cases:");
        for Outcome { name, took, .. } in &outcomes[..SLOWEST_SHOWN] {
            print_line(&format!("  {:5.1} s  {name}", took.as_secs_f64()));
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
    print_line(&format!("\n{passed} passed, {} failed, {} skipped", failed.len(), skipped.len()));
    failed.iter().chain(&skipped).for_each(|line| print_line(line));
    let skips_allowed = std::env::var_os("CI").is_none();
    if !skips_allowed && !skipped.is_empty() {
        print_line("CI is set, so skipped cases count as failures");
    }
    if failed.is_empty() && (skips_allowed || skipped.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs a case on its own thread and runtime, which contain its panics and its tasks.
fn run_one((case, condition): Pair<'_>, seed: u64) -> Result<Verdict> {
    let scratch = scratch()?;
    let ctx = TestContext {
        case: case.name,
        subject: Program::under_test()?,
        directory: scratch.path().to_owned(),
        scale: number("INSTAR_CAMPAIGN")?.unwrap_or(1).max(1),
        seed,
    };
    let is_long = case.schedule == Schedule::Compiling || case.tier == Tier::Slow;
    let time_limit = if is_long { LONG_TIMEOUT } else { CASE_TIMEOUT } * u32::try_from(ctx.scale)?;
    let Case { run, has_hosts, .. } = *case;
    let thread = thread::spawn(move || -> Result<Verdict> {
        // The runtime's threads inherit the network namespace.
        if has_hosts && let Err(lack) = Switch::enter() {
            return Ok(Verdict::Skipped(format!("no hosts in network namespaces: {lack:#}")));
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .context("start a runtime")?;
        let host = condition.map(|(_, it)| it.enter(&ctx.directory)).transpose()?;
        let verdict = runtime.block_on(async { tokio::time::timeout(time_limit, run(ctx)).await });
        runtime.shutdown_timeout(Duration::from_secs(1));
        match verdict.map_err(|_| anyhow!("timed out after {} s", time_limit.as_secs()))?? {
            Verdict::Passed if host.is_some_and(|it| !it.took_effect()) => {
                Ok(Verdict::Skipped("no member ran under the condition".to_owned()))
            }
            verdict => Ok(verdict),
        }
    });
    let verdict = match thread.join() {
        Ok(Err(error)) if error.is::<StaticServer>() => {
            Ok(Verdict::Skipped(StaticServer.to_string()))
        }
        Ok(verdict) => verdict,
        Err(panic) => Err(anyhow!("panicked: {}", panic_text(panic.as_ref()))),
    };
    if verdict.is_err() {
        // Print in one write, because other cases are still printing.
        print_line(&format!(
            "{}    files: {}\n    rerun: INSTAR_SEED={seed} cargo test -p tests --test e2e -- {}",
            logs::tails(scratch.path()),
            scratch.keep().display(),
            name((case, condition))
        ));
    }
    verdict
}

fn scratch() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("instar-e2e-");
    let made =
        if Path::new(TMPFS).is_dir() { builder.tempdir_in(TMPFS) } else { builder.tempdir() };
    made.context("create a scratch directory")
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no text)")
}
