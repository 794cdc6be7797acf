//! `import`: reads the whole file, compares it with the cluster, and only then writes.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use instar_plan::file::KeyFile;
use instar_plan::read::prefix_span;
use instar_plan::{Action, Error, Existing, Import, Plan, Planner, Renaming, Storage, Words};
use serde_json::json;

use super::input;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::kv::get::exclusive;
use crate::commands::support::bulk::{self, LISTED_KEYS, NOTHING_WRITTEN, Writing};
use crate::commands::support::confirm::confirm;
use crate::commands::support::remote::Remote;
use crate::failure::Failure;
use crate::output::{counted, line};
use crate::settings::Settings;

#[derive(Clone, Copy)]
struct Report {
    is_json: bool,
    is_dry_run: bool,
    prunes: bool,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [name] = &invocation.arguments.clone()[..] else {
        return Err(Failure::arguments("import needs one file, or - for standard input")
            .with_hint("to change the prefix, pass --dest-prefix"));
    };
    let (import, division) = (rules(&invocation)?, bulk::division(&invocation)?);
    // A password on stdin precedes the file.
    let settings = Settings::read(&mut invocation)?;
    let output = &settings.output;
    let (is_dry_run, prunes) = (invocation.flag("dry-run"), invocation.flag("prune"));
    let report = Report { is_json: bulk::is_json(output)?, is_dry_run, prunes };
    // A pipe may take long, so the connection and its timeout start afterwards.
    let file = input::read(name)?;
    let (from, to) = prefixes(&invocation, &file)?;
    let mut source = Renaming::new(file, from, to.clone())?;
    let client = Client::connect(&settings, Some(invocation.duration("command-timeout"))).await?;
    let client =
        if invocation.is_given("command-timeout") { client } else { client.without_deadline() };
    let (remote, keys) = (&Remote::new(&client), AtomicU64::new(0));
    let count = || _ = keys.fetch_add(1, Ordering::Relaxed);
    let planner = Planner::new(remote, Storage::Disk, &count);
    let planning =
        async { Ok(make_plan(import, planner, &mut source, prunes.then_some(&to)).await) };
    let planned = bulk::with_count(output, &keys, planning).await?;
    let mut plan = planned.map_err(|error| explain(error, &source, None))?;
    report.list(&mut plan)?;
    if let kept @ 1.. = plan.count(Action::Keep)
        && !invocation.flag("keep-existing")
    {
        let message = format!(
            "the cluster has another value for {}: {NOTHING_WRITTEN}",
            counted(kept, "key")
        );
        let hint =
            "pass --overwrite to use the file's values, or --keep-existing to keep the cluster's";
        return Err(Failure::error(message).with_hint(hint));
    }
    let checking = async { Ok(instar_plan::check(remote, &mut plan, division).await) };
    let checked = bulk::with_count(output, &keys, checking).await?;
    let checked = checked.map_err(|error| explain(error, &source, Some(&plan)))?;
    drop(source);
    let asks = prunes && !invocation.flag("yes") && plan.size.keys > 0;
    let writing = Writing { remote, output, checked, invocation };
    writing.announce()?;
    if !is_dry_run {
        if asks {
            report.summary(&plan, true)?;
            confirm("Write these changes?", NOTHING_WRITTEN).await?;
        }
        writing.apply(&mut plan).await?;
    }
    report.summary(&plan, is_dry_run)
}

fn rules(invocation: &Invocation) -> Result<Import, Failure> {
    let [overwrites, keeps, prunes] =
        ["overwrite", "keep-existing", "prune"].map(|flag| invocation.flag(flag));
    exclusive(overwrites && keeps, "--overwrite", "--keep-existing")?;
    exclusive(prunes && keeps, "--prune", "--keep-existing")?;
    if invocation.is_given("prefix") && !invocation.is_given("dest-prefix") && !prunes {
        return Err(Failure::arguments("--prefix needs --dest-prefix or --prune")
            .with_hint("--prefix names the prefix in the file, and --dest-prefix the new one"));
    }
    let existing = if overwrites || prunes { Existing::Overwrite } else { Existing::Keep };
    Ok(Import { existing, drops_leases: invocation.flag("drop-leases") })
}

/// The prefix in the file, and the one in the cluster.
fn prefixes(invocation: &Invocation, file: &KeyFile) -> Result<(Bytes, Bytes), Failure> {
    let given = |flag| invocation.is_given(flag).then(|| to_bytes(&invocation.text(flag)));
    let to = given("dest-prefix");
    if to.is_none() && !invocation.flag("prune") {
        return Ok(Default::default());
    }
    let from = given("prefix").or_else(|| file.prefix().cloned()).ok_or_else(|| {
        Failure::arguments("the file does not name the one prefix of its keys")
            .with_hint("name that prefix in --prefix")
    })?;
    Ok((from.clone(), to.unwrap_or(from)))
}

async fn make_plan(
    import: Import,
    mut planner: Planner<'_, Remote<'_>>,
    source: &mut Renaming<KeyFile>,
    pruned: Option<&Bytes>,
) -> Result<Plan, Error> {
    let Some(prefix) = pruned else {
        import.plan(&mut planner, source).await?;
        return planner.finish(&[]).await;
    };
    planner.leave_derived_keys(Storage::Disk).await?;
    import.plan_with_prune(&mut planner, source, prefix).await?;
    planner.finish(&[prefix_span(prefix)]).await
}

/// Names the line of the key that an error is about.
fn explain(error: Error, source: &Renaming<KeyFile>, plan: Option<&Plan>) -> Failure {
    let place = source.place_of(&error);
    let failure = bulk::explain(error, plan, NOTHING_WRITTEN);
    match place {
        Some(place) => failure.map(|why| format!("{place}: {why}")),
        None => failure,
    }
}

impl Report {
    /// With `-w json`, there is only the summary.
    fn list(self, plan: &mut Plan) -> Result<(), Failure> {
        if self.is_json {
            return Ok(());
        }
        let limit = |action| match action {
            _ if self.is_dry_run => u64::MAX,
            Action::Create | Action::Update if !self.prunes => 0,
            _ => LISTED_KEYS,
        };
        plan.list(limit, |item| line(Words::IMPORT.line(item)))?;
        if self.prunes && !self.is_dry_run {
            bulk::list_rest(plan, Words::IMPORT)?;
        }
        if plan.count(Action::SkipLeased) > 0 {
            line(
                "Keys that had a lease are skipped. With --drop-leases they are imported, and never expire.",
            )?;
        }
        Ok(())
    }

    fn summary(self, plan: &Plan, is_planned: bool) -> Result<(), Failure> {
        use Action::{Create, Delete, Keep, Leave, SkipLeased, Unchanged, Update};
        let [created, overwritten, deleted, unchanged, kept, leased, left] =
            [Create, Update, Delete, Unchanged, Keep, SkipLeased, Leave]
                .map(|action| plan.count(action));
        if self.is_json {
            let mut summary = json!({
                "dry_run": is_planned, "created": created, "overwritten": overwritten,
                "unchanged": unchanged, "kept": kept, "skipped_leased": leased,
            });
            if self.prunes {
                (summary["deleted"], summary["left_to_modules"]) = (deleted.into(), left.into());
            }
            return line(summary.to_string());
        }
        let verb = if is_planned { "Would import" } else { "Imported" };
        let pruned = if self.prunes { format!(", {deleted} deleted") } else { String::new() };
        line(format!(
            "{verb} {}: {created} created, {overwritten} overwritten{pruned}; {unchanged} unchanged, {kept} \
             kept, {leased} skipped.",
            counted(created + overwritten, "key")
        ))
    }
}
