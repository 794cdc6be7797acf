//! The benchmark: compares Instar with etcd, or with another Instar build, under one load
//! generator. See `--help` and docs/benchmark.md.
//!
//! The servers take turns at each run of a `workload`. A run starts a fresh `cluster`, on which
//! `generator` runs clients that use `grpc`, while a `meter` reads the cost. `report` prints the
//! results, and `targets` checks them.

mod api_server;
mod cluster;
mod figure;
mod floor;
mod generator;
mod grpc;
mod host_info;
mod losses;
mod memory_limit;
mod message;
mod meter;
mod options;
mod progress;
mod report;
mod targets;
mod tls;
mod usage;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::Parser;

use cluster::{Setup, Subject};
use generator::block_on;
use options::{Options, Program};
use report::{Comparison, Runs};
use tls::Certificates;
use workload::{Shape, WORKLOADS, Workload};

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns true if no run failed and, with `--check`, all targets were met.
fn run(options: &Options) -> Result<bool> {
    if let Some(port) = options.serve_floor {
        let tls = options.floor_certificates.as_deref().map(tls::acceptor).transpose()?;
        return block_on(1, floor::serve(port, options.data_dir.as_deref(), tls)).map(|()| true);
    }
    if options.list {
        WORKLOADS.iter().for_each(|workload| println!("{}", workload.name));
        return Ok(true);
    }
    let program = std::env::current_exe().context("cannot locate this binary")?;
    let subjects = subjects(options, &program)?;
    let read = |path: &PathBuf| {
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let accepted_losses = options.accepted_losses.as_ref().map(read).transpose()?;
    let parent = options.data_dir.clone();
    let parent = parent.unwrap_or_else(|| program.with_file_name("../bench-data"));
    let create = || {
        std::fs::create_dir_all(&parent)?;
        tempfile::tempdir_in(parent.canonicalize()?)
    };
    let directory = create().with_context(|| format!("cannot write to {}", parent.display()))?;
    let machine = host_info::describe(directory.path(), &subjects)?;
    eprintln!("{machine}");

    let started_at = Instant::now();
    let comparisons = measure_all(options, &subjects, directory.path())?;
    eprintln!("measured in {:.1} minutes", started_at.elapsed().as_secs_f64() / 60.0);
    if options.json {
        println!("{:#}", report::json(&comparisons, &machine));
    } else if options.markdown {
        println!("{machine}\n\n{}", report::tables(&comparisons));
    } else {
        println!("{}", report::tables(&comparisons));
    }
    if let Some(accepted) = accepted_losses {
        return Ok(all_pass(&losses::evaluate(&comparisons, &accepted), ["passed", "FAILED"]));
    }
    let is_complete = comparisons.iter().flat_map(|it| &it.subjects).all(|it| it.errors.is_empty());
    Ok(is_complete && (!options.check || targets_met(options, &comparisons)))
}

/// The servers to measure: one, or the two to compare.
fn subjects(options: &Options, this: &Path) -> Result<Vec<Subject>> {
    let subject = |program, label, binary: PathBuf| Subject {
        program,
        label,
        binary,
        has_modules: program == Program::Instar,
    };
    let instar = options.instar.clone().unwrap_or_else(|| this.with_file_name("instar"));
    let instar = subject(Program::Instar, "instar", instar);
    let etcd = || -> Result<Subject> {
        let built = || tests::etcd::programs().map(|programs| programs.server);
        let binary = options.etcd.clone().map_or_else(built, Ok);
        Ok(subject(Program::Etcd, "etcd", binary.context("etcd is not available")?))
    };
    Ok(match (options.program, &options.against) {
        (Some(Program::Instar), _) => vec![instar],
        (Some(Program::Etcd), _) => vec![etcd()?],
        (Some(Program::Floor), _) => vec![subject(Program::Floor, "floor", this.to_owned())],
        (None, Some(path)) => vec![instar, subject(Program::Instar, "against", path.clone())],
        (None, None) => vec![instar, etcd()?],
    })
}

/// The servers that run a workload.
fn subjects_of(workload: &Workload, all: &[Subject]) -> Vec<Subject> {
    let mut subjects = all.to_vec();
    if let [instar, other] = &mut subjects[..]
        && workload.has_baseline()
        && !other.is_instar()
    {
        *other = Subject { label: "no module", has_modules: false, ..instar.clone() };
    }
    subjects.retain(|subject| !workload.is_instar_only() || subject.is_instar());
    let fits_floor = !workload.is_scenario() || workload.shape == Shape::Steady;
    subjects.retain(|subject| fits_floor || subject.program != Program::Floor);
    subjects
}

fn measure_all(options: &Options, all: &[Subject], directory: &Path) -> Result<Vec<Comparison>> {
    let (config, certificates) = (&options.config(), Certificates::create(directory)?);
    // The very first start compiles the built-in state machine, which no run should include.
    for subject in all.iter().filter(|subject| subject.is_instar()) {
        let setup = Setup { subject, members: 1, config, directory, tls: None };
        block_on(1, setup.run(async |_| Ok(())))?;
    }
    let mut comparisons = Vec::new();
    for (members, workload) in options.plan() {
        let subjects = subjects_of(workload, all);
        if subjects.is_empty() {
            continue;
        }
        if let Some(reason) = workload.reason_to_skip() {
            eprintln!("{} is skipped: {reason}", workload.name);
            continue;
        }
        let tls = (workload.has_tls() && !options.plaintext).then_some(certificates);
        let blank = |subject: &Subject| Runs { label: subject.label, ..Runs::default() };
        let mut comparison =
            Comparison { members, workload, subjects: subjects.iter().map(blank).collect() };
        let mut run = 0;
        while run < options.runs_of(workload)
            || options.accepted_losses.is_some() && losses::needs_another_run(&comparison, run)
        {
            run += 1;
            for (subject, runs) in subjects.iter().zip(&mut comparison.subjects) {
                let place = format!("{members} member(s), {}, {}", workload.name, subject.label);
                let (setup, started_at) =
                    (Setup { subject, members, config, directory, tls }, Instant::now());
                match block_on(options.threads, workload.measure(&setup)) {
                    Ok(sample) => {
                        eprintln!("{place}, run {run}: took {:.0?}", started_at.elapsed());
                        runs.errors.extend_from_slice(&sample.errors);
                        runs.samples.push(sample);
                    }
                    Err(error) => {
                        let error = format!("{error:#}");
                        eprintln!("{place}, run {run}: {error}");
                        // The other lines are the members' logs.
                        runs.errors.push(error.lines().next().unwrap_or_default().to_owned());
                    }
                }
            }
        }
        comparisons.push(comparison);
    }
    Ok(comparisons)
}

fn targets_met(options: &Options, comparisons: &[Comparison]) -> bool {
    let verdicts = targets::evaluate(comparisons, options.against.is_some());
    if verdicts.is_empty() {
        eprintln!("none of the measured workloads has a target");
    }
    all_pass(&verdicts, ["met", "MISSED"])
}

/// Prints the verdicts to stderr, apart from the tables. Returns true if there is at least one and
/// all passed.
fn all_pass(verdicts: &[(bool, String)], [passed, failed]: [&str; 2]) -> bool {
    for (has_passed, text) in verdicts {
        eprintln!("{}: {text}", if *has_passed { passed } else { failed });
    }
    !verdicts.is_empty() && verdicts.iter().all(|(has_passed, _)| *has_passed)
}

#[cfg(test)]
mod subject_tests {
    use super::*;

    #[test]
    fn module_workloads_are_compared_with_a_baseline_or_with_etcd() {
        let compared = |name: &str, line: &str| {
            let options = Options::parse_from(["bench"].into_iter().chain(line.split(' ')));
            let all = subjects(&options, Path::new("bench")).expect("no program must be built");
            let workload = WORKLOADS.iter().find(|it| it.name == name).expect(name);
            let describe = |it: &Subject| format!("{} {}", it.label, it.has_modules);
            subjects_of(workload, &all).iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(compared("module-admit", "--etcd e"), ["instar true", "no module false"]);
        assert_eq!(compared("module-policy", "--etcd e"), ["instar true", "etcd false"]);
        assert_eq!(compared("module-call-go", "--etcd e"), ["instar true"]);
        assert_eq!(compared("module-admit", "--against a"), ["instar true", "against true"]);
        assert_eq!(compared("module-admit", "--program instar"), ["instar true"]);
        assert!(compared("module-admit", "--program etcd --etcd e").is_empty());
    }
}
