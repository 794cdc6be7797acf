//! `import`: reads the whole file (`input`), compares it with the cluster, and only then writes.
//!
//! Invariants:
//! - Without `--overwrite`, each put is guarded by the absence of its key.
//! - A key that already has the file's value is not written, so running the command again resumes an import.
//! - No put calls a module.

use std::cell::Cell;

use super::input::{self, Entry, Renaming};
use super::report::{Action, Report};
use super::requests::{self, Found, Guard, in_batches};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::kv::get::exclusive;
use crate::commands::support::interrupts::Interrupts;
use crate::commands::support::progress::with_progress;
use crate::commands::support::spool::{Batches, Spool};
use crate::failure::{self, Cause, Failure};
use crate::output::{Output, counted};
use crate::settings::Settings;

/// What to do about a key that exists with another value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Fail,
    Keep,
    Overwrite,
}

struct Import {
    client: Client,
    output: Output,
    report: Report,
    existing: Existing,
    drops_leases: bool,
    is_dry_run: bool,
}

/// The entries to write.
struct Plan {
    entries: Spool<Entry>,
    count: u64,
    largest: Option<Entry>,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [name] = &invocation.arguments[..] else {
        return Err(Failure::arguments("import needs one file, or - for standard input")
            .with_hint("to change the prefix, pass --dest-prefix"));
    };
    let name = input::file_name(name)?;
    let (existing, renaming) = (existing(&invocation)?, renaming(&invocation)?);
    // A password on stdin precedes the file.
    let settings = Settings::read(&mut invocation)?;
    let is_dry_run = invocation.flag("dry-run");
    let report = Report::new(&settings.output, is_dry_run)?;
    // A pipe may take long, so the connection and its timeout start afterwards.
    let (entries, count) = input::read(&name, renaming)?;
    let client = Client::connect(&settings, Some(invocation.duration("command-timeout"))).await?;
    let has_limit = invocation.is_given("command-timeout");
    let import = Import {
        client: if has_limit { client } else { client.without_deadline() },
        output: settings.output,
        report,
        existing,
        drops_leases: invocation.flag("drop-leases"),
        is_dry_run,
    };
    import.run(entries, count).await
}

fn existing(invocation: &Invocation) -> Result<Existing, Failure> {
    let (overwrites, keeps) = (invocation.flag("overwrite"), invocation.flag("keep-existing"));
    exclusive(overwrites && keeps, "--overwrite", "--keep-existing")?;
    Ok(match (overwrites, keeps) {
        (true, _) => Existing::Overwrite,
        (_, true) => Existing::Keep,
        _ => Existing::Fail,
    })
}

fn renaming(invocation: &Invocation) -> Result<Option<Renaming>, Failure> {
    let given = |flag| invocation.is_given(flag).then(|| to_bytes(&invocation.text(flag)));
    match (given("prefix"), given("dest-prefix")) {
        (from, Some(to)) => Ok(Some(Renaming { from, to })),
        (None, None) => Ok(None),
        (Some(_), None) => Err(Failure::arguments("--prefix needs --dest-prefix")
            .with_hint("--prefix names the prefix in the file, and --dest-prefix the new one")),
    }
}

impl Import {
    async fn run(&self, entries: Batches<Entry>, count: u64) -> Result<(), Failure> {
        let planned = self.plan(entries, count).await;
        let plan = planned.map_err(|failure| explain(failure, "nothing was written"))?;
        if !self.is_dry_run {
            self.check_existing("nothing was written")?;
            let count = plan.count;
            let mut interrupts = Interrupts::install()?;
            let written = tokio::select! {
                written = self.write(plan) => written,
                () = interrupts.next() => Err(Failure::new(failure::INTERRUPTED, "interrupted")),
            };
            written.map_err(|failure| {
                let done = match self.report.written() {
                    0 => "no write was confirmed".to_owned(),
                    written => {
                        format!("at least {written} of {} are written", counted(count, "key"))
                    }
                };
                explain(failure, &format!("{done}; run the command again to continue"))
            })?;
        }
        self.report.summary()?;
        self.check_existing(if self.is_dry_run {
            "the import would write nothing"
        } else {
            "another client wrote during the import; all other keys are imported"
        })
    }

    fn guard(&self) -> Guard {
        if self.existing == Existing::Overwrite { Guard::None } else { Guard::KeysAreMissing }
    }

    fn check_existing(&self, consequence: &str) -> Result<(), Failure> {
        let kept = self.report.count(Action::KeepExisting);
        if kept == 0 || self.existing == Existing::Keep {
            return Ok(());
        }
        let message =
            format!("the cluster has another value for {}: {consequence}", counted(kept, "key"));
        Err(Failure::error(message).with_hint(
            "pass --overwrite to use the file's values, or --keep-existing to keep the cluster's",
        ))
    }

    fn action(&self, entry: &Entry, found: Found) -> Action {
        match found {
            _ if entry.is_leased && !self.drops_leases => Action::SkipLeased,
            Found::Nothing => Action::Create,
            Found::SameValue => Action::Unchanged,
            Found::OtherValue if self.existing == Existing::Overwrite => Action::Overwrite,
            Found::OtherValue => Action::KeepExisting,
        }
    }

    async fn plan(&self, entries: Batches<Entry>, count: u64) -> Result<Plan, Failure> {
        let mounts = requests::possible_mounts(&self.client).await?;
        let look_up = async |entries: &[Entry]| {
            let found = match requests::look_up(&self.client, entries).await {
                // A user who may only write needs no comparison to overwrite.
                Err(it) if it.cause == Cause::PermissionDenied && self.guard() == Guard::None => {
                    vec![Found::OtherValue; entries.len()]
                }
                found => found?,
            };
            let written = entries.iter().zip(&found).filter(|(entry, found)| {
                matches!(self.action(entry, **found), Action::Create | Action::Overwrite)
            });
            requests::check_mounts(&self.client, written.map(|(entry, _)| entry), &mounts).await?;
            Ok(found)
        };
        let mut plan = Plan { entries: Spool::new()?, count: 0, largest: None };
        let checked = Cell::new(0);
        let planning = in_batches(entries, look_up, |entry, found| {
            checked.update(|checked| checked + 1);
            let action = self.action(entry, found);
            let is_write = matches!(action, Action::Create | Action::Overwrite);
            if is_write {
                plan.add(
                    Entry { replaces: action == Action::Overwrite, ..entry.clone() },
                    self.guard(),
                )?;
            }
            // A write counts once it is done.
            if is_write && !self.is_dry_run { Ok(()) } else { self.report.add(entry, action) }
        });
        let status = async || Ok(format!("checked {} of {}", checked.get(), counted(count, "key")));
        with_progress(&self.output, planning, status).await?;
        if let Some(largest) = &plan.largest {
            requests::check_size(&self.client, largest, self.guard()).await?;
        }
        Ok(plan)
    }

    async fn write(&self, plan: Plan) -> Result<(), Failure> {
        let write =
            async |entries: &[Entry]| requests::write(&self.client, entries, self.guard()).await;
        let writing = in_batches(plan.entries.finish()?, write, |entry, found| {
            let action = match found {
                Found::OtherValue => Action::KeepExisting,
                _ if entry.replaces => Action::Overwrite,
                _ => Action::Create,
            };
            self.report.add(entry, action)
        });
        let status = async || {
            Ok(format!("wrote {} of {}", self.report.written(), counted(plan.count, "key")))
        };
        with_progress(&self.output, writing, status).await
    }
}

impl Plan {
    fn add(&mut self, entry: Entry, guard: Guard) -> Result<(), Failure> {
        self.entries.push(&entry)?;
        self.count += 1;
        let size = |entry| requests::request_bytes(entry, guard);
        if self.largest.as_ref().is_none_or(|largest| size(&entry) > size(largest)) {
            self.largest = Some(entry);
        }
        Ok(())
    }
}

/// Adds what to do, and the state that the import leaves, to the hint.
fn explain(failure: Failure, state: &str) -> Failure {
    let advice = match failure.cause {
        Cause::TooLarge => {
            "remove this key from the file, or raise --max-request-bytes on the servers (1.5 MiB \
             by default) and for this command (2 MiB)"
        }
        Cause::PermissionDenied => {
            "the user must be allowed to write this key, and without --overwrite also to read it"
        }
        Cause::UnderMount => "remove this key from the file, or pass another --dest-prefix",
        _ => &failure.hint,
    };
    let hint = if advice.is_empty() { state.to_owned() } else { format!("{advice}; {state}") };
    failure.with_hint(hint)
}
