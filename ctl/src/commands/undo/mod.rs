//! `undo`: reverts a revision (`revision`, `archived`), or makes keys what they were at a revision, at
//! a time or in a backup (`prefix`, `backup`).
//!
//! It first computes the whole plan into a temporary file (`plan`), and then writes it through
//! etcd's API (`write`). A compaction during the writes therefore does no harm.
//!
//! Invariants:
//! - Each write is guarded by the `mod_revision` that the plan saw.
//! - A key that already is as wanted is left out, so a second run continues the first.
//! - A key that a module derives from the others is left to that module (`derived`).
//! - Memory depends only on the number of such keys.

mod archived;
mod backup;
mod change;
mod derived;
mod plan;
mod prefix;
mod report;
mod revision;
mod write;

use std::fs::File;

use bytes::Bytes;
use instar_archive::Target;

use self::plan::{Plan, Wanted};
use self::prefix::Source;
use self::report::Report;
use super::archive::job::Replayer;
use super::archive::live;
use super::no_arguments;
use super::snapshot::file;
use super::support::confirm::confirm;
use super::support::moment;
use super::support::past_events::{Span, check_revision, prefix_span};
use super::support::progress::connect_for_long_request;
use super::support::revision_times::RevisionTimes;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::failure::{Cause, Failure};
use crate::go;
use crate::output::Format;

/// The flags that say what to undo.
const MODES: [&str; 4] = ["rev", "to-rev", "to-time", "from-backup"];

enum Mode {
    Revert(i64),
    ReturnTo(Target),
    Backup(String),
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let mode = mode(&invocation)?;
    let given = |flag| Vec::from_iter(invocation.list(flag).iter().map(|it| to_bytes(it)));
    let spans = spans(given("prefix"), given("only-key"));
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    if let format @ (Format::Fields | Format::Protobuf | Format::Table) = output.format {
        return Err(format.unsupported());
    }
    let is_dry_run = invocation.flag("dry-run");
    let mut report = Report::new(output.format == Format::Json, is_dry_run);
    let batch_keys = usize::try_from(invocation.unsigned("max-txn-ops")).unwrap_or(usize::MAX);
    let wanted = Wanted {
        only_missing: invocation.flag("only-missing"),
        drop_lost_leases: invocation.flag("drop-lost-leases"),
    };
    let mut plan = Plan::new(&client, &mut report, batch_keys, wanted).await?;
    make_plan(&invocation, &mode, &spans, &mut plan).await.map_err(explain)?;
    let (changes, transactions) = plan.finish(&spans).await?;
    report.planned(transactions)?;
    if is_dry_run {
        return Ok(());
    }
    if transactions > 0 {
        if !invocation.flag("yes") {
            confirm("Write these changes?", "nothing was written").await?;
        }
        report.start_writing();
        let written = write::all(&client, changes, batch_keys, &mut report).await;
        report.written(written)?;
    }
    report.check_progress(matches!(mode, Mode::Revert(_)))
}

async fn make_plan(
    invocation: &Invocation,
    mode: &Mode,
    spans: &[Span],
    plan: &mut Plan<'_>,
) -> Result<(), Failure> {
    let mut archive = None;
    if invocation.is_given("from-archive") {
        let mut replayer = Replayer::new(invocation, &invocation.text("from-archive"))?;
        if replayer.cluster.is_empty() {
            replayer.live_chain = live::chain(plan.client).await?;
        }
        archive = Some(replayer);
    }
    let source = match (mode, &archive) {
        (Mode::Revert(revision), None) => return revision::plan(plan, spans, *revision).await,
        (Mode::Revert(revision), Some(archive)) => {
            return archived::plan(plan, spans, archive, revision.unsigned_abs()).await;
        }
        (Mode::ReturnTo(target), Some(archive)) => archived::read(archive, *target, spans).await?,
        (Mode::ReturnTo(Target::TimeMs(time_ms)), None) => {
            let latest = check_revision(plan.client, &spans[0], 0).await?;
            let times = RevisionTimes::required(plan.client, "to-time").await?;
            let revision = times.revision_at(*time_ms, latest)?;
            err_line!("At that time the cluster was at revision {revision}.");
            Source::Revision(revision)
        }
        (Mode::ReturnTo(_), None) => Source::Revision(invocation.integer("to-rev")),
        (Mode::Backup(path), _) => {
            let failed = |error| Failure::error(go::path_error("open", path, &error));
            let stored = File::open(path).map_err(failed)?;
            let backup = file::decrypted(invocation, path, stored, &std::env::temp_dir())?;
            if !invocation.flag("skip-hash-check") {
                file::verify_checksum(&backup)?;
            }
            Source::Backup(Box::new(backup::read(backup, spans)?))
        }
    };
    prefix::plan(plan, spans, &source).await
}

/// Checks the flags, and returns the one of `MODES` that is given.
fn mode(invocation: &Invocation) -> Result<Mode, Failure> {
    no_arguments(invocation)
        .map_err(|it| it.with_hint("select keys with --prefix PREFIX or --only-key KEY"))?;
    let given = Vec::from_iter(MODES.into_iter().filter(|flag| invocation.is_given(flag)));
    let [mode] = given[..] else {
        return Err(Failure::arguments(
            "undo needs one of --rev, --to-rev, --to-time and --from-backup",
        )
        .with_hint("`history PREFIX` lists the recent revisions"));
    };
    let has_keys = invocation.is_given("prefix") || invocation.is_given("only-key");
    let problem = match mode {
        "rev" if invocation.integer(mode) < 2 => "--rev must be at least 2, the first write",
        "to-rev" if invocation.integer(mode) < 1 => "--to-rev must be at least 1",
        "to-rev" | "to-time" | "from-backup" if !has_keys => {
            "--to-rev, --to-time and --from-backup need --prefix or --only-key; --prefix '' selects all keys"
        }
        "from-backup" if invocation.is_given("from-archive") => {
            "give only one of --from-backup and --from-archive"
        }
        _ if invocation.list("only-key").iter().any(String::is_empty) => "--only-key is empty",
        _ if invocation.unsigned("max-txn-ops") == 0 => "--max-txn-ops must be at least 1",
        "rev" => return Ok(Mode::Revert(invocation.integer(mode))),
        _ => {
            let backup = Mode::Backup(invocation.text("from-backup"));
            return Ok(moment::target(invocation, "to")?.map_or(backup, Mode::ReturnTo));
        }
    };
    Err(Failure::arguments(problem))
}

/// The keys to undo, each once: first the single ones, then the prefixes. None means all keys.
fn spans(prefixes: Vec<Bytes>, keys: Vec<Bytes>) -> Vec<Span> {
    if prefixes.is_empty() && keys.is_empty() {
        return vec![prefix_span(&Bytes::new())];
    }
    let mut spans = Vec::<Span>::new();
    for key in keys {
        let span = (key.clone(), [&key[..], b"\0"].concat().into());
        if !spans.contains(&span) && !prefixes.iter().any(|prefix| key.starts_with(prefix)) {
            spans.push(span);
        }
    }
    spans.extend(disjoint(prefixes).iter().map(prefix_span));
    spans
}

/// Leaves out prefixes that another one covers, and keeps the order.
fn disjoint(prefixes: Vec<Bytes>) -> Vec<Bytes> {
    let is_covered = |at: usize, prefix: &Bytes| {
        let covers = |(other_at, other): (usize, &Bytes)| {
            prefix.starts_with(other) && (other != prefix || other_at < at)
        };
        prefixes.iter().enumerate().any(covers)
    };
    let kept = prefixes.iter().enumerate().filter(|(at, prefix)| !is_covered(*at, prefix));
    kept.map(|(_, prefix)| prefix.clone()).collect()
}

fn explain(failure: Failure) -> Failure {
    let hint = match failure.cause {
        Cause::Compacted => "add --from-archive URL, or use --prefix with --from-backup",
        Cause::FutureRevision => "`history PREFIX` lists the recent revisions",
        Cause::PermissionDenied => {
            "use --prefix to limit the undo to keys that you may read and write"
        }
        Cause::TooManyOperations => "set --max-txn-ops to the server's limit",
        _ => return failure,
    };
    failure.with_hint(hint)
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
    }

    #[test]
    fn key_is_selected_once_and_without_longer_ones() {
        let keys = ["/a", "/b/c", "/a"].map(Bytes::from).into();
        let expected =
            [("/a", "/a\0"), ("/b", "/c")].map(|(start, end)| (start.into(), end.into()));
        assert_eq!(spans(vec!["/b".into()], keys), expected);
        assert_eq!(spans(Vec::new(), Vec::new()), [("\0".into(), "\0".into())]);
    }
}
