//! `undo`: plans to revert a revision (`revision`, `archived`), or to make keys what they were at a revision, at
//! a time or in a backup (`backup`).
//!
//! If it would have to skip a key, it writes nothing, unless the user has allowed that.

mod archived;
mod backup;
mod report;
mod revision;

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use instar_archive::Target;
use instar_plan::read::{At, Pager, Span, prefix_span};
use instar_plan::{Action, Plan, Planner, Restore, Storage};

use self::report::Report;
use super::archive::live;
use super::no_arguments;
use super::snapshot::file;
use super::support::bulk::{self, NOTHING_WRITTEN, Writing};
use super::support::confirm::confirm;
use super::support::moment;
use super::support::past_events::check_revision;
use super::support::progress::connect_for_long_request;
use super::support::remote::Remote;
use super::support::revision_times::RevisionTimes;
use crate::command_line::bytes::to_bytes;
use crate::command_line::{Invocation, Value};
use crate::commands::support::replayer::Replayer;
use crate::failure::{Cause, Failure};
use crate::go;
use crate::output::counted;

/// The flags that say what to undo.
const MODES: [&str; 4] = ["rev", "to-rev", "to-time", "from-backup"];

enum Mode {
    Revert(i64),
    ReturnTo(Target),
    Backup(String),
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let (mode, division) = (mode(&invocation)?, bulk::division(&invocation)?);
    let given = |flag| Vec::from_iter(invocation.list(flag).iter().map(|it| to_bytes(it)));
    let spans = spans(given("prefix"), given("only-key"));
    let (client, output) = connect_for_long_request(&mut invocation).await?;
    let (remote, keys) = (&Remote::new(&client), AtomicU64::new(0));
    let is_dry_run = invocation.flag("dry-run");
    let report = Report { is_json: bulk::is_json(&output)?, lists_all: is_dry_run };
    let count = || _ = keys.fetch_add(1, Ordering::Relaxed);
    let planning =
        make_plan(&mut invocation, &mode, &spans, Planner::new(remote, Storage::Disk, &count));
    let mut plan = bulk::with_count(&output, &keys, planning).await.map_err(explain)?;
    report.list(&mut plan)?;
    if plan.conflicts() > 0 && !invocation.flag("skip-conflicts") {
        return Err(conflicts(&plan));
    }
    let checking = async { Ok(instar_plan::check(remote, &mut plan, division).await) };
    let checked = bulk::with_count(&output, &keys, checking).await?;
    let checked = checked.map_err(|error| bulk::explain(error, Some(&plan), NOTHING_WRITTEN))?;
    report.planned(&plan, checked.transactions)?;
    let asks = !invocation.flag("yes");
    let writing = Writing { remote, output: &output, checked, invocation };
    writing.announce()?;
    if is_dry_run || plan.size.keys == 0 {
        return Ok(());
    }
    if asks {
        confirm("Write these changes?", NOTHING_WRITTEN).await?;
    }
    writing.apply(&mut plan).await?;
    report.written(&plan)
}

fn conflicts(plan: &Plan) -> Failure {
    let alternative = if plan.count(Action::SkipLeaseGone) > 0 {
        "--drop-lost-leases restores keys without their lease, so that they never expire"
    } else {
        "--to-rev with --only-key or --prefix reverts later changes too"
    };
    Failure::error(format!(
        "{} would have to be skipped, so {NOTHING_WRITTEN}",
        counted(plan.conflicts(), "key")
    ))
    .with_hint(format!("--skip-conflicts undoes only the other keys; {alternative}"))
}

/// It replaces a time in `invocation` with its revision.
async fn make_plan(
    invocation: &mut Invocation,
    mode: &Mode,
    spans: &[Span],
    mut planner: Planner<'_, Remote<'_>>,
) -> Result<Plan, Failure> {
    let (remote, client) = (planner.cluster, planner.cluster.client);
    let rules = Restore {
        only_missing: invocation.flag("only-missing"),
        drops_lost_leases: invocation.flag("drop-lost-leases"),
    };
    planner.leave_derived_keys(Storage::Disk).await?;
    let mut archive = None;
    if invocation.is_given("from-archive") {
        let mut replayer = Replayer::new(invocation, &invocation.text("from-archive"))?;
        if replayer.cluster.is_empty() {
            replayer.live_chain = live::chain(client).await?;
        }
        archive = Some(replayer);
    }
    let mut backup = None;
    match (mode, &archive) {
        (Mode::Revert(revision), None) => {
            revision::plan(&mut planner, spans, *revision, rules).await?
        }
        (Mode::Revert(revision), Some(archive)) => {
            archived::plan(&mut planner, spans, archive, revision.unsigned_abs(), rules).await?;
        }
        (Mode::ReturnTo(target), Some(archive)) => {
            let (keys, revision) = archived::read(archive, *target, spans).await?;
            resolve(invocation, revision.cast_signed());
            backup = Some(keys);
        }
        (Mode::ReturnTo(target), None) => {
            if let Target::TimeMs(time_ms) = target {
                let latest = check_revision(client, &spans[0], 0).await?;
                let revision = RevisionTimes::required(client, "to-time")
                    .await?
                    .revision_at(*time_ms, latest)?;
                err_line!("At that time the cluster was at revision {revision}.");
                resolve(invocation, revision);
            }
            for span in spans {
                let past =
                    Pager::new(remote, span.clone(), At::Revision(invocation.integer("to-rev")));
                planner.restore_span(span, past, rules).await?;
            }
        }
        (Mode::Backup(path), _) => {
            let stored = File::open(path)
                .map_err(|error| Failure::error(go::path_error("open", path, &error)))?;
            let file = file::decrypted(invocation, path, stored, &std::env::temp_dir())?;
            if !invocation.flag("skip-hash-check") {
                file::verify_checksum(&file)?;
            }
            backup = Some(backup::read(file, spans)?);
        }
    }
    if let Some(backup) = &backup {
        for span in spans {
            planner.restore_span(span, backup.keys_in(span), rules).await?;
        }
    }
    Ok(planner.finish(spans).await?)
}

/// A relative time means another revision when the command is run again.
fn resolve(invocation: &mut Invocation, revision: i64) {
    invocation.unset("to-time");
    invocation.set("to-rev", Value::Integer(revision));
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
