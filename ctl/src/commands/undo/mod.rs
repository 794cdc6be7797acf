//! `undo`: reverts a revision (`revision`), or makes prefixes what they were at a revision or in a
//! backup (`prefix`, `backup`).
//!
//! It first computes the whole plan into a temporary file (`plan`), and then writes it through
//! etcd's API (`write`). A compaction during the writes therefore does no harm.
//!
//! Invariants:
//! - Each write is guarded by the `mod_revision` that the plan saw.
//! - A key that already is as wanted is left out, so a second run continues the first.
//! - Memory does not depend on the number of keys.

mod backup;
mod change;
mod plan;
mod prefix;
mod report;
mod revision;
mod write;

use std::io::Write as _;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, BufReader};

use self::plan::Plan;
use self::prefix::Source;
use self::report::Report;
use super::no_arguments;
use super::support::past_events::prefix_span;
use super::support::progress::connect_for_long_request;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::failure::{self, Failure};
use crate::output::Format;

/// The flags that say what to undo.
const MODES: [&str; 3] = ["rev", "to-rev", "from-backup"];

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let mode = mode(&invocation)?;
    let prefixes = disjoint(invocation.list("prefix").iter().map(|it| to_bytes(it)).collect());
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    if let format @ (Format::Fields | Format::Protobuf | Format::Table) = output.format {
        return Err(format.unsupported());
    }
    let is_dry_run = invocation.flag("dry-run");
    let mut report = Report::new(output.format == Format::Json, is_dry_run);
    let batch_keys = usize::try_from(invocation.unsigned("max-txn-ops")).unwrap_or(usize::MAX);
    let mut plan = Plan::new(&client, &mut report, batch_keys)?;
    let spans = Vec::from_iter(prefixes.iter().map(prefix_span));
    let planned = match mode {
        "rev" => revision::plan(&mut plan, &spans, invocation.integer(mode)).await,
        "to-rev" => {
            prefix::plan(&mut plan, &spans, &Source::Revision(invocation.integer(mode))).await
        }
        _ => {
            let source = Source::Backup(Box::new(backup::read(&invocation.text(mode), &prefixes)?));
            prefix::plan(&mut plan, &spans, &source).await
        }
    };
    planned.map_err(explain)?;
    let (changes, transactions) = plan.finish()?;
    report.planned(transactions)?;
    if is_dry_run || transactions == 0 {
        return Ok(());
    }
    if !invocation.flag("yes") {
        confirm().await?;
    }
    report.start_writing();
    let written = write::all(&client, changes, batch_keys, &mut report).await;
    report.written(written)
}

/// Checks the flags, and returns the one of `MODES` that is given.
fn mode(invocation: &Invocation) -> Result<&'static str, Failure> {
    no_arguments(invocation).map_err(|it| it.with_hint("give a prefix as --prefix PREFIX"))?;
    let given = Vec::from_iter(MODES.into_iter().filter(|flag| invocation.is_given(flag)));
    let [mode] = given[..] else {
        return Err(Failure::arguments("undo needs one of --rev, --to-rev and --from-backup")
            .with_hint("`history PREFIX` lists the recent revisions"));
    };
    let problem = match mode {
        "rev" if invocation.integer(mode) < 2 => "--rev must be at least 2, the first write",
        "to-rev" if invocation.integer(mode) < 1 => "--to-rev must be at least 1",
        "to-rev" | "from-backup" if !invocation.is_given("prefix") => {
            "--to-rev and --from-backup need --prefix; --prefix '' selects all keys"
        }
        _ if invocation.unsigned("max-txn-ops") == 0 => "--max-txn-ops must be at least 1",
        _ => return Ok(mode),
    };
    Err(Failure::arguments(problem))
}

/// Leaves out prefixes that another one covers, and keeps the order. None means all keys.
fn disjoint(prefixes: Vec<Bytes>) -> Vec<Bytes> {
    let is_covered = |at: usize, prefix: &Bytes| {
        let covers = |(other_at, other): (usize, &Bytes)| {
            prefix.starts_with(other) && (other != prefix || other_at < at)
        };
        prefixes.iter().enumerate().any(covers)
    };
    let kept = prefixes.iter().enumerate().filter(|(at, prefix)| !is_covered(*at, prefix));
    let kept = Vec::from_iter(kept.map(|(_, prefix)| prefix.clone()));
    if kept.is_empty() { vec![Bytes::new()] } else { kept }
}

fn explain(failure: Failure) -> Failure {
    let hint = match &failure.message {
        it if it.ends_with("revision has been compacted") => {
            "use --prefix with --from-backup; `archive export` writes a backup of any revision"
        }
        it if it.ends_with("a future revision") => "`history PREFIX` lists the recent revisions",
        it if it.ends_with("permission denied") => {
            "limit it with --prefix to keys that you may use"
        }
        it if it.contains("too many operations") => "set --max-txn-ops to the server's limit",
        _ => return failure,
    };
    failure.with_hint(hint)
}

async fn confirm() -> Result<(), Failure> {
    eprint!("Write these changes? [y/N] ");
    std::io::stderr().flush()?;
    let answer = BufReader::new(tokio::io::stdin()).lines().next_line().await?;
    let refused = Failure::new(failure::INTERRUPTED, "not confirmed, so nothing was written");
    match answer.map(|it| it.trim().to_lowercase()).as_deref() {
        Some("y" | "yes") => Ok(()),
        Some(_) => Err(refused),
        None => {
            eprintln!();
            Err(refused.with_hint("in a script, pass --yes"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_is_under_two_prefixes() {
        let of = |prefixes: &[&'static str]| {
            disjoint(prefixes.iter().map(|it| Bytes::from(*it)).collect())
        };
        assert_eq!(of(&["/b/c", "/z", "/b", "/z", "/a"]), ["/z", "/b", "/a"]);
        assert_eq!(of(&["/a", ""]), [""]);
        assert_eq!(of(&[]), [""]);
    }
}
