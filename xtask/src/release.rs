//! `cargo xtask release`: runs everything that a release must pass, and leaves the files to upload
//! in `target/dist`. It takes hours, so another run continues from the journal.
//!
//! Invariants: nothing runs with uncommitted changes. A step tests an archive only if that is of the
//! current sources. A run leaves `SHA256SUMS` only if no step has failed, is outdated or has not run.

mod journal;
mod keys;
mod steps;
mod table;

use std::fs;
use std::thread;
use std::time::Instant;

use self::journal::{Journal, Outcome, Status};
use self::keys::Keys;
use self::steps::{Step, Subject, Turn};
use crate::dist::{self, create_dir, write};
use crate::inputs::{self, Inputs};
use crate::setup::{self, at, if_exists};
use crate::{deny, lints, priority, skip, test};

const TABLE: &str = "CHECKS.txt";
const SUMS: &str = "SHA256SUMS";
/// The other variables of the tests select cases, shorten them, or replace the server.
const ALLOWED_VARIABLES: [&str; 2] = [deny::DATABASE_VARIABLE, "INSTAR_CHROMIUM"];

struct Release<'s> {
    steps: &'s [Step],
    commit: String,
    journal: Journal,
    keys: Keys,
}

/// `[--list | STEP…]`. Without arguments, runs the steps that are due.
pub fn run(arguments: &[String]) -> Result<(), String> {
    create_dir(&setup::target_directory())?;
    let steps = steps::all()?;
    let commit = inputs::head()?;
    let open = || Release::open(&steps, &commit);
    let mut release = open()?;
    if arguments == ["--list"] {
        print!("{}", release.table()?);
        return Ok(());
    }
    if let Some(unknown) = arguments.iter().find(|word| steps.iter().all(|it| it.name != **word)) {
        return Err(format!("unknown step {unknown:?}; `cargo xtask release --list` shows them"));
    }
    check_variables()?;
    release.check_unchanged()?;
    create_dir(&dist::directory())?;
    for file in [SUMS, TABLE].map(|name| dist::directory().join(name)) {
        if_exists(&file, fs::remove_file(&file))?;
    }
    lints::include_in_test_builds();
    // Each turn reads the journal again, and so sees what the earlier ones have made.
    let result = run_turns(|turn| open()?.run_steps(turn, arguments));
    let mut open = open()?.finish()?;
    result?;
    if !arguments.is_empty() {
        open.retain(|name| arguments.contains(name));
    }
    if open.is_empty() { Ok(()) } else { Err(format!("still to pass: {}", open.join(", "))) }
}

fn run_turns(run: impl Fn(Turn) -> Result<(), String> + Sync) -> Result<(), String> {
    run(Turn::First)?;
    thread::scope(|scope| {
        let spare = scope.spawn(|| {
            priority::lower();
            run(Turn::Spare)
        });
        run(Turn::Tests).and(spare.join().expect("no step panics"))
    })?;
    run(Turn::Last)
}

fn check_variables() -> Result<(), String> {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("INSTAR_") && !ALLOWED_VARIABLES.contains(&&*name) {
            return Err(format!("unset {name}: it could change what the steps check"));
        }
    }
    Ok(())
}

impl<'s> Release<'s> {
    fn open(steps: &'s [Step], commit: &str) -> Result<Self, String> {
        let journal = Journal::open(setup::target_directory().join("release-results.txt"))?;
        Ok(Self { steps, commit: commit.to_owned(), journal, keys: Keys::new()? })
    }

    fn status(&mut self, step: &Step) -> Result<Status, String> {
        Ok(self.journal.status(&step.name, &self.keys.of(step)?))
    }

    /// Of one turn, runs the named steps and what they need, or without names, all that are due.
    fn run_steps(&mut self, turn: Turn, names: &[String]) -> Result<(), String> {
        let steps = self.steps;
        for step in steps.iter().filter(|it| it.turn == turn) {
            let is_needed = names.is_empty()
                || steps.iter().any(|it| names.contains(&it.name) && it.needs(step));
            let is_due = is_needed && self.journal.is_due(&step.name, &self.keys.of(step)?);
            if !is_due && !names.contains(&step.name) {
                continue;
            }
            if let Some(needed) = steps.iter().find(|it| step.needs(it))
                && self.status(needed)? != Status::Passed
            {
                eprintln!("== release: {} cannot run until {} passes", step.name, needed.name);
                continue;
            }
            self.run_step(step)?;
        }
        Ok(())
    }

    fn run_step(&mut self, step: &Step) -> Result<(), String> {
        self.check_unchanged()?;
        eprintln!("== release: {}", step.name);
        if step.needs_test_build() {
            test::steps::build().map_err(|error| format!("the test build failed: {error}"))?;
        }
        let started = Instant::now();
        let (result, skipped) = skip::collect(&step.name, &step.run)?;
        if let Err(error) = &result {
            eprintln!("{error}");
        }
        self.check_unchanged()?;
        if step.upload().is_some() {
            self.keys = Keys::new()?;
        }
        let (status, reasons) = journal::judge(result, skipped);
        let seconds = started.elapsed().as_secs();
        eprintln!("== release: {}, {seconds} s: {}", step.name, status.text());
        let key = self.keys.of(step)?;
        let outcome = Outcome {
            step: step.name.clone(),
            key,
            commit: self.commit.clone(),
            status,
            seconds,
            reasons,
        };
        self.journal.append(outcome)
    }

    fn check_unchanged(&self) -> Result<(), String> {
        let changes = inputs::uncommitted(Inputs::All)?;
        if !changes.is_empty() {
            return Err(format!("commit these changes first:\n{}", changes.join("\n")));
        }
        if inputs::head()? != self.commit {
            return Err(format!("HEAD is no longer {}; run the release again", self.commit));
        }
        Ok(())
    }

    fn table(&mut self) -> Result<String, String> {
        let mut table = table::Table::new(&self.commit);
        for step in self.steps {
            let key = self.keys.of(step)?;
            let status = self.journal.status(&step.name, &key);
            table.add(&step.name, status, self.journal.find(&step.name, &key));
            if let Subject::Archive(archive) = step.subject
                && status == Status::Passed
            {
                let file = archive.unpacked().join("VERSION");
                table.add_binaries(&fs::read_to_string(&file).map_err(at(&file))?)?;
            }
        }
        Ok(table.finish())
    }

    /// Prints the table, and completes `target/dist` if no step is open. Returns the open steps.
    fn finish(&mut self) -> Result<Vec<String>, String> {
        let table = self.table()?;
        print!("\n{table}");
        let mut open = Vec::new();
        let mut uploads = vec![TABLE.to_owned()];
        for step in self.steps {
            match self.status(step)? {
                Status::Passed => uploads.extend(step.upload()),
                Status::NotChecked if step.upload().is_none() => {}
                _ => open.push(step.name.clone()),
            }
        }
        if open.is_empty() {
            let directory = dist::directory();
            write(&directory.join(TABLE), &table)?;
            let mut sums = String::new();
            for name in uploads {
                sums += &dist::checksum(&directory, &name)?;
            }
            write(&directory.join(SUMS), &sums)?;
            println!("Upload {} and the files that it lists.", directory.join(SUMS).display());
        }
        Ok(open)
    }
}
