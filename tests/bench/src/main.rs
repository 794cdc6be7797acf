//! The benchmark: compares Instar with etcd, or with another Instar build, under one load
//! generator.
//!
//! `options` parses the command line. For each cluster size, workload and run, the servers take
//! turns; only one runs at a time. `measure` starts a fresh `cluster`, runs the load (`generator`
//! over `grpc`, with requests from `workload` and `message`), and reads its cost from `process`.
//! `report` prints medians and ratios, and `requirements` checks them against the targets. `tools`
//! measures the command-line tools instead. `module_workload` and `module_client` add the workloads
//! of modules, and `scenario` those on Kubernetes-sized objects. docs/benchmark-method.md
//! describes the method.

mod client;
mod cluster;
mod disk;
mod error;
mod floor;
mod generator;
mod grpc;
mod histogram;
mod host_info;
mod measure;
mod member;
mod message;
mod module_client;
mod module_workload;
mod operator;
mod options;
mod process;
mod report;
mod requirements;
mod scenario;
mod tools;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use cluster::{Program, Subject};
use error::BenchError;
use module_workload::{Language, ModuleLoad};
use options::{Action, Format, Options};
use report::{Comparison, SubjectRuns};
use requirements::{Against, Verdict};
use workload::{Shape, Workload};

fn main() -> ExitCode {
    match run(std::env::args().skip(1)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the benchmark with the given arguments (without the binary name). Returns true if no run
/// failed and, with `--check`, all targets were met.
fn run(arguments: impl IntoIterator<Item = String>) -> Result<bool, BenchError> {
    let options = match options::parse(arguments).unwrap_or_else(|error| error.exit()) {
        Action::List => {
            workload::WORKLOADS.iter().for_each(|workload| println!("{}", workload.name));
            return Ok(true);
        }
        Action::ServeFloor(port) => return floor::serve(port).map(|()| true),
        Action::Measure(options) => options,
    };
    let program = std::env::current_exe().map_err(BenchError::io("locate this binary"))?;
    let binary_dir = program.parent().unwrap_or(Path::new("."));
    let subjects = subjects(&options, &program, binary_dir)?;
    let directory = options.data_dir.clone().unwrap_or_else(|| binary_dir.join("../bench-data"));
    let machine = host_info::describe(&directory, &subjects)?;
    eprintln!("{machine}");
    if options.tools {
        let size = (options.config.keys, options.runs_of(true));
        let (table, verdicts) = tools::compare(&subjects, size, &directory)?;
        println!("{machine}\n\n{table}");
        return Ok(!options.check || all_hold(&verdicts));
    }
    let started_at = Instant::now();
    let comparisons = measure_all(&options, &subjects, &directory)?;
    eprintln!("measured in {:.1} minutes", started_at.elapsed().as_secs_f64() / 60.0);
    match options.format {
        Format::Text => println!("{}", report::text(&comparisons)),
        Format::Markdown => println!("{machine}\n\n{}", report::markdown(&comparisons)),
        Format::Json => println!("{:#}", report::json(&comparisons, &machine)),
    }
    let complete = comparisons
        .iter()
        .all(|comparison| comparison.subjects.iter().all(|runs| runs.failed_runs.is_empty()));
    Ok(complete && (!options.check || targets_met(&options, &comparisons)))
}

/// The servers to measure: one, or the two to compare.
fn subjects(
    options: &Options,
    program: &Path,
    binary_dir: &Path,
) -> Result<Vec<Subject>, BenchError> {
    let subject = |program, label: &str, binary| Subject {
        program,
        label: label.into(),
        binary,
        has_modules: program == Program::Instar,
        cache: None,
        quota_bytes: cluster::QUOTA_BYTES,
        is_host_busy: options.config.is_host_busy,
    };
    let instar = options.instar.clone().unwrap_or_else(|| binary_dir.join("instar"));
    let instar = subject(Program::Instar, "instar", instar);
    let etcd = || -> Result<Subject, BenchError> {
        let binary = match &options.etcd {
            Some(path) => path.clone(),
            None => tests::etcd::programs()?.server,
        };
        Ok(subject(Program::Etcd, "etcd", binary))
    };
    Ok(match (options.only, &options.against) {
        (Some(Program::Instar), _) => vec![instar],
        (Some(Program::Etcd), _) => vec![etcd()?],
        (Some(Program::Floor), _) => {
            vec![subject(Program::Floor, "floor", PathBuf::from(program))]
        }
        (None, Some(path)) => vec![instar, subject(Program::Instar, "against", path.clone())],
        (None, None) => vec![instar, etcd()?],
    })
}

/// Measures every workload that the options select.
fn measure_all(
    options: &Options,
    subjects: &[Subject],
    directory: &Path,
) -> Result<Vec<Comparison>, BenchError> {
    let cache = tempfile::Builder::new().prefix("cache-").tempdir_in(directory);
    let cache = cache.map_err(BenchError::io("create a cache directory"))?;
    let mut comparisons = Vec::new();
    for (members, workload) in options.plan() {
        let subjects = subjects_of(workload, subjects, cache.path());
        if let Some(reason) = reason_to_skip(workload) {
            eprintln!("{} is skipped: {reason}", workload.name);
        } else if !subjects.is_empty() {
            let subjects = run_alternating(options, &subjects, (workload, members), directory);
            comparisons.push(Comparison { members, workload: workload.name, subjects });
        }
    }
    Ok(comparisons)
}

/// The servers that run a workload. Module workloads share `cache`, because compiling a module
/// takes longer than a run.
fn subjects_of(workload: &Workload, all: &[Subject], cache: &Path) -> Vec<Subject> {
    let is_instar = |subject: &Subject| subject.program == Program::Instar;
    let mut subjects = all.to_vec();
    if let Shape::Module(load) = workload.shape {
        if let [instar, other] = &mut subjects[..]
            && load.has_baseline()
            && !is_instar(other)
        {
            *other = Subject { label: "no module".into(), has_modules: false, ..instar.clone() };
        }
        for subject in &mut subjects {
            subject.cache = is_instar(subject).then(|| cache.to_owned());
        }
    }
    subjects.retain(|subject| !workload.is_instar_only() || is_instar(subject));
    subjects.retain(|subject| !workload.is_scenario() || subject.program != Program::Floor);
    subjects
}

fn reason_to_skip(workload: &Workload) -> Option<String> {
    let Shape::Module(ModuleLoad::Call(language)) = workload.shape else { return None };
    if cluster::is_training() && language != Language::Rust {
        return Some("a release must not depend on which toolchains are installed".to_owned());
    }
    language.missing_toolchain()
}

/// Performs all runs of a workload, alternating between the servers.
fn run_alternating(
    options: &Options,
    subjects: &[Subject],
    (workload, members): (&Workload, usize),
    directory: &Path,
) -> Vec<SubjectRuns> {
    let blank = |subject: &Subject| SubjectRuns {
        label: subject.label.clone(),
        samples: Vec::new(),
        failed_runs: Vec::new(),
    };
    let mut all: Vec<SubjectRuns> = subjects.iter().map(blank).collect();
    let is_repeated = !workload.is_scenario() && requirements::has_targets(workload.name);
    for run in 1..=options.runs_of(is_repeated) {
        for (subject, runs) in subjects.iter().zip(&mut all) {
            let prefix = format!("{members} member(s), {}, {}", workload.name, subject.label);
            let started_at = Instant::now();
            match measure::measure(subject, workload, members, &options.config, directory) {
                Ok(sample) if workload.is_scenario() => {
                    eprintln!("{prefix}, run {run}: took {:.0?}", started_at.elapsed());
                    runs.samples.push(sample);
                }
                Ok(sample) => {
                    let (rate, cpu) = (sample.requests_per_s, sample.cpu_us);
                    eprintln!("{prefix}, run {run}: {rate:.0} req/s, {cpu:.1} µs/req");
                    runs.samples.push(sample);
                }
                Err(error) => {
                    eprintln!("{prefix}, run {run}: {error}");
                    // The first line is the error. The rest is the members' logs.
                    let first = error.to_string().lines().next().map(str::to_owned);
                    runs.failed_runs.push(first.unwrap_or_default());
                }
            }
        }
    }
    all
}

/// Whether all targets of the measured workloads were met.
fn targets_met(options: &Options, comparisons: &[Comparison]) -> bool {
    let against = if options.against.is_some() { Against::NativeGuest } else { Against::Etcd };
    all_hold(&requirements::evaluate(comparisons, against))
}

/// Prints the verdicts to stderr, apart from the tables. Returns true if there is at least one and
/// all passed.
fn all_hold(verdicts: &[Verdict]) -> bool {
    verdicts.iter().for_each(|verdict| eprintln!("{}", verdict.text));
    if verdicts.is_empty() {
        eprintln!("none of the measured workloads has a target");
    }
    !verdicts.is_empty() && verdicts.iter().all(|verdict| verdict.holds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_workloads_are_compared_with_a_baseline_or_with_etcd() {
        let compared = |name: &str, line: &str| {
            let Ok(Action::Measure(options)) = options::parse(line.split(' ').map(str::to_owned))
            else {
                panic!("{line} is rejected");
            };
            let here = Path::new(".");
            let all = subjects(&options, here, here).expect("no program must be built");
            let workload = workload::WORKLOADS.iter().find(|it| it.name == name).expect(name);
            let subjects = subjects_of(workload, &all, here);
            let describe = |it: &Subject| format!("{} {}", it.label, it.has_modules);
            subjects.iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(compared("module-admit", "--etcd e"), ["instar true", "no module false"]);
        assert_eq!(compared("module-policy", "--etcd e"), ["instar true", "etcd false"]);
        assert_eq!(compared("module-call-go", "--etcd e"), ["instar true"]);
        assert_eq!(compared("module-admit", "--against a"), ["instar true", "against true"]);
        assert_eq!(compared("module-admit", "--program instar"), ["instar true"]);
        assert!(compared("module-admit", "--program etcd --etcd e").is_empty());
    }
}
