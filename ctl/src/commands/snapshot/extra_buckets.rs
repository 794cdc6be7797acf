//! Reports on a backup's extra buckets, for `snapshot status` and `snapshot restore`.
//!
//! A restore omits a module or a user's state machine only if `--extra-buckets` says so.

use std::fs::File;

use instar_etcd::backup::{Backup, BackupError, Extra, ExtraSelection};
use serde_json::json;

use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::{Format, line};
use crate::{go, logging};

/// Parses `--extra-buckets`.
pub fn wanted(invocation: &Invocation) -> Result<Option<ExtraSelection>, Failure> {
    match invocation.text("extra-buckets").as_str() {
        "" => Ok(None),
        "current" => Ok(Some(ExtraSelection::Current)),
        "modules" => Ok(Some(ExtraSelection::Modules)),
        "all" => Ok(Some(ExtraSelection::All)),
        "none" => Ok(Some(ExtraSelection::None)),
        other => Err(Failure::arguments(format!(
            "invalid --extra-buckets {other:?}: expected current, modules, all or none"
        ))),
    }
}

/// What to restore without `--extra-buckets`. Fails if that would leave out what a user has installed.
pub fn without_a_choice(found: Option<&Extra>) -> Result<ExtraSelection, Failure> {
    let Some(extra) = found.filter(|extra| extra.is_stale()) else {
        return Ok(ExtraSelection::Current);
    };
    let modules = extra.manifest.modules.iter().map(|it| format!("the module {}", it.name));
    let is_built_in = extra.manifest.is_built_in
        || extra.first_machine.is_some()
        || instar_library::released(&extra.manifest.machine).is_some();
    let machine = (!is_built_in).then(|| "a state machine that you have deployed".to_owned());
    let left_out = Vec::from_iter(modules.chain(machine));
    if left_out.is_empty() {
        return Ok(ExtraSelection::Current);
    }
    let message = format!(
        "the backup has {}, but etcd has changed the keys since they were saved",
        left_out.join(" and ")
    );
    Err(Failure::error(message).with_hint(
        "choose with --extra-buckets=modules to keep the modules, --extra-buckets=all to keep the state \
         machine too, or --extra-buckets=none to restore only etcd's data",
    ))
}

/// Logs what a restore did with the file's extra buckets. `found` is `None` if they were not read.
pub fn log_restored(found: Option<&Extra>, wanted: ExtraSelection) {
    let Some(extra) = found else {
        let message = "the extra buckets are left out: the new cluster has no modules, and runs the built-in machine";
        return logging::log("warn", message, &[]);
    };
    let (level, message) = match (wanted, extra.is_stale()) {
        (ExtraSelection::Modules, _) => (
            "warn",
            "restored only the modules: the new cluster runs the built-in machine; module rows are as of buckets-revision",
        ),
        (ExtraSelection::All, true) => (
            "warn",
            "restored stale modules and machines: their rows are as of buckets-revision, and may not match the keys",
        ),
        (_, true) => (
            "warn",
            "modules and machines are left out, because etcd has changed the keys since they were saved; to restore \
             them anyway, use --extra-buckets=modules or --extra-buckets=all",
        ),
        (_, false) => ("info", "restored modules and machines"),
    };
    let names: Vec<&str> = extra.manifest.modules.iter().map(|it| it.name.as_str()).collect();
    let fields = [
        ("modules", &*names.join(",")),
        ("saved-machine", &extra.manifest.machine),
        ("buckets-revision", &extra.manifest.revision.to_string()),
        ("keys-revision", &extra.file_revision.to_string()),
    ];
    logging::log(level, message, &fields);
}

/// `snapshot status --list-extra-buckets`.
pub fn list(file: File, format: Format) -> Result<(), Failure> {
    if ![Format::Simple, Format::Json].contains(&format) {
        return Err(format.unsupported());
    }
    let extra = checked(file).map_err(|error| Failure::error(error.to_string()))?;
    line(match (format, &extra) {
        (Format::Json, Some(extra)) => as_json(extra).to_string(),
        (Format::Json, None) => json!({ "buckets": [], "modules": [] }).to_string(),
        (_, Some(extra)) => as_text(extra),
        (_, None) => "no extra buckets: this backup has no modules and no machines".to_owned(),
    })
}

/// Validates the whole file as a restore would, so that everything listed can be restored.
fn checked(file: File) -> Result<Option<Extra>, BackupError> {
    let backup = Backup::open(file)?;
    let extra = backup.extra()?;
    backup.with_extra(extra.clone()).restore(0, &mut |_, _, _| Ok(()))?;
    Ok(extra)
}

fn as_json(extra: &Extra) -> serde_json::Value {
    let manifest = &extra.manifest;
    let buckets = manifest.tables.iter().map(
        |it| json!({ "bucket": it.bucket(), "table": it.name, "rows": it.rows, "bytes": it.bytes }),
    );
    json!({
        "revision": manifest.revision,
        "keys_revision": extra.file_revision,
        "stale": extra.is_stale(),
        "index": manifest.index,
        "time_ms": manifest.time_ms,
        "environment": manifest.environment,
        "machine": manifest.machine,
        "modules": manifest.modules,
        "buckets": buckets.collect::<Vec<_>>(),
    })
}

fn as_text(extra: &Extra) -> String {
    let manifest = &extra.manifest;
    let state = if extra.is_stale() {
        format!("stale: the keys are at revision {}", extra.file_revision)
    } else {
        "current".to_owned()
    };
    // The file is untrusted: its names must not reach the terminal as control characters.
    let machine = manifest.machine.escape_debug();
    let environment = manifest.environment.escape_debug();
    let mut lines = vec![
        format!("revision {} ({state})", manifest.revision),
        format!("log index {}, replicated time {} ms", manifest.index, manifest.time_ms),
        format!("machine {machine}, environment {environment}"),
    ];
    lines.extend(manifest.modules.iter().map(|module| {
        let state = if module.enabled { "active" } else { "disabled" };
        format!("module {}  {}  {state}", module.name.escape_debug(), module.digest.escape_debug())
    }));
    lines.extend(manifest.tables.iter().map(|table| {
        let bucket = table.bucket();
        let name = table.name.escape_debug();
        format!("bucket {bucket}  table {name}, {} rows, {}", table.rows, go::size(table.bytes))
    }));
    lines.join("\n")
}
