//! `cargo xtask release`: runs everything that a release must pass, on one commit.
//!
//! It takes hours, so each result is appended to a journal, and another run continues from there.
//!
//! Invariant: a result names the commit that it is of. Nothing runs with uncommitted changes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::dist::create_dir;
use crate::setup::{self, at};
use crate::test;

const SEED_GROUPS: u64 = 10;
const SEEDS_PER_GROUP: u64 = 100;

/// A name, and the arguments of this program that run it.
type Step = (String, Vec<String>);

/// The newest result of a step.
#[derive(Debug, PartialEq)]
struct Outcome {
    commit: String,
    has_passed: bool,
    seconds: u64,
}

/// `[--list | STEP…]`. Without arguments, runs the steps that have not passed on this commit.
pub fn run(arguments: &[String]) -> Result<(), String> {
    let commit = git(&["rev-parse", "--short=8", "HEAD"])?;
    let steps = steps(&commit)?;
    create_dir(&setup::target_directory())?;
    let journal = setup::target_directory().join("release-journal.txt");
    let chosen = choose(arguments, &steps, &read(&journal)?, &commit)?;
    let mut failed = Vec::new();
    for (name, words) in chosen {
        check_unchanged(&commit)?;
        eprintln!("== release: {name}");
        let started = Instant::now();
        let mut command = setup::cargo();
        // A test that cannot run has not passed.
        command.arg("xtask").args(words).env("CI", "true");
        let result = setup::run(&mut command);
        check_unchanged(&commit)?;
        let verdict = if result.is_ok() { "passed" } else { "FAILED" };
        let line = format!("{name} {commit} {verdict} {}\n", started.elapsed().as_secs());
        let file = OpenOptions::new().create(true).append(true).open(&journal);
        file.and_then(|mut file| file.write_all(line.as_bytes())).map_err(at(&journal))?;
        if result.is_err() {
            failed.push(name.as_str());
        }
    }
    print!("{}", table(&steps, &read(&journal)?, &commit));
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
}

fn steps(commit: &str) -> Result<Vec<Step>, String> {
    let step =
        |name: &str, line: &str| (name.to_owned(), line.split(' ').map(Into::into).collect());
    let mut steps: Vec<Step> =
        test::names().map(|name| step(name, &format!("test {name}"))).collect();
    // Further finds would only measure how hard each bug is to find.
    steps.push(step("sim-bugs", "sim --release --bugs 1 --from 1"));
    // Each commit has its own seeds, and a run that is resumed has the same ones.
    let number = u64::from_str_radix(&commit[..8], 16).map_err(|error| error.to_string())?;
    for group in 0..SEED_GROUPS {
        let from = first_seed(number, group);
        let line = format!("sim --release --from {from} --seeds {SEEDS_PER_GROUP}");
        steps.push(step(&format!("seeds-{}", group + 1), &line));
    }
    steps.push(step("dist", "dist"));
    steps.push(step("dist-aarch64", "dist --aarch64"));
    Ok(steps)
}

/// Above the seeds that the tests use, and below those of the simulator's long runs.
fn first_seed(commit: u64, group: u64) -> u64 {
    const ABOVE_TESTS: u64 = 1_000_000;
    const COMMITS: u64 = 900_000;
    ABOVE_TESTS + (commit % COMMITS * SEED_GROUPS + group) * SEEDS_PER_GROUP
}

fn choose<'s>(
    arguments: &[String],
    steps: &'s [Step],
    outcomes: &BTreeMap<String, Outcome>,
    commit: &str,
) -> Result<Vec<&'s Step>, String> {
    if arguments == ["--list"] {
        return Ok(Vec::new());
    }
    if let Some(unknown) = arguments.iter().find(|word| steps.iter().all(|step| step.0 != **word)) {
        return Err(format!("unknown step {unknown:?}; `cargo xtask release --list` shows them"));
    }
    let is_chosen = |name: &String| {
        if arguments.is_empty() {
            outcomes.get(name).is_none_or(|last| !last.has_passed || last.commit != commit)
        } else {
            arguments.contains(name)
        }
    };
    Ok(steps.iter().filter(|step| is_chosen(&step.0)).collect())
}

fn git(arguments: &[&str]) -> Result<String, String> {
    setup::output(Command::new("git").current_dir(setup::workspace()).args(arguments))
}

fn check_unchanged(commit: &str) -> Result<(), String> {
    let changes = git(&["status", "--short"])?;
    if !changes.is_empty() {
        return Err(format!("commit these changes first:\n{changes}"));
    }
    if git(&["rev-parse", "--short=8", "HEAD"])? != commit {
        return Err(format!("HEAD is no longer {commit}; run `cargo xtask release` again"));
    }
    Ok(())
}

fn read(journal: &Path) -> Result<BTreeMap<String, Outcome>, String> {
    match fs::read_to_string(journal) {
        Ok(text) => Ok(parse(&text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(at(journal)(error)),
    }
}

/// A line that was cut short counts as a step that has not run.
fn parse(journal: &str) -> BTreeMap<String, Outcome> {
    let mut outcomes = BTreeMap::new();
    for line in journal.lines() {
        if let [name, commit, verdict, seconds] = line.split(' ').collect::<Vec<_>>()[..]
            && let Ok(seconds) = seconds.parse()
        {
            let outcome =
                Outcome { commit: commit.into(), has_passed: verdict == "passed", seconds };
            outcomes.insert(name.to_owned(), outcome);
        }
    }
    outcomes
}

fn table(steps: &[Step], outcomes: &BTreeMap<String, Outcome>, commit: &str) -> String {
    let mut text = format!("\nThe release checks of {commit}:\n");
    for (name, _) in steps {
        let Some(last) = outcomes.get(name) else {
            text += &format!("  {name:<14}not run\n");
            continue;
        };
        let verdict = if last.has_passed { "passed" } else { "FAILED" };
        let earlier =
            if last.commit == commit { String::new() } else { format!("  on {}", last.commit) };
        text += &format!("  {name:<14}{verdict}{:>7} s{earlier}\n", last.seconds);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: &str = "0000000b";
    const JOURNAL: &str = "format 0000000b FAILED 1\nformat 0000000b passed 2\n\
        lints 0000000a passed 500\nbuild 0000000b FAILED 3\ngo 0000000b pass";

    fn chosen(arguments: &[&str]) -> Result<Vec<String>, String> {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        let steps = steps(COMMIT)?;
        let chosen = choose(&arguments, &steps, &parse(JOURNAL), COMMIT)?;
        Ok(chosen.into_iter().map(|step| step.0.clone()).collect())
    }

    #[test]
    fn resumed_run_omits_only_what_has_passed_on_this_commit() {
        let resumed = chosen(&[]).unwrap();
        assert_eq!(resumed[..4], ["lints", "unit-first", "build", "go"]);
        assert_eq!(resumed.len(), steps(COMMIT).unwrap().len() - 1);
        assert_eq!(chosen(&["dist", "format"]).unwrap(), ["format", "dist"]);
        assert!(chosen(&["--list"]).unwrap().is_empty());
        assert!(chosen(&["formt"]).unwrap_err().contains("--list"));
    }

    #[test]
    fn table_names_an_earlier_commit() {
        let table = table(&steps(COMMIT).unwrap()[..4], &parse(JOURNAL), COMMIT);
        let words =
            table.lines().skip(2).map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        let expected = [
            "format passed 2 s",
            "lints passed 500 s on 0000000a",
            "unit-first not run",
            "build FAILED 3 s",
        ];
        assert_eq!(Vec::from_iter(words), expected);
    }
}
