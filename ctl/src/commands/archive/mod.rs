//! `archive`: lists, exports and verifies a continuous archive. No cluster is contacted.

mod job;
mod time;

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use instar_archive::job::{Exported, Job, Message, Verified};
use instar_archive::{Catalog, PlanError, Summary, Target, envelope, format_time};
use instar_config::ArchiveUrl;
use serde_json::json;

use super::support::text_table::text_table;
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::{Format, line};

/// What `--bump-revision` allows for entries that were never archived.
const UNARCHIVED_ENTRIES: u64 = 10_000_000;

fn failed(error: impl ToString) -> Failure {
    Failure::error(error.to_string())
}

fn arguments<const N: usize>(invocation: &Invocation) -> Result<[String; N], Failure> {
    let name = invocation.name();
    let usage = invocation.command.arguments;
    let wrong = |_| Failure::arguments(format!("usage: {name} {usage}"));
    invocation.arguments.clone().try_into().map_err(wrong)
}

fn is_json(invocation: &Invocation) -> Result<bool, Failure> {
    match Format::parse(&invocation.text("write-out"))? {
        format @ (Format::Fields | Format::Protobuf) => Err(format.unsupported()),
        format => Ok(format == Format::Json),
    }
}

pub fn keygen(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = arguments(invocation)?;
    let (private, public) = envelope::generate_key();
    // An existing key may be the only one that decrypts an archive.
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let written =
        file.and_then(|mut it| it.write_all(private.as_bytes()).and_then(|()| it.sync_all()));
    written.map_err(|error| failed(go::path_error("create", &path, &error)))?;
    line(public)
}

pub async fn status(invocation: Invocation) -> Result<(), Failure> {
    let ([url], is_json) = (arguments(&invocation)?, is_json(&invocation)?);
    let url: ArchiveUrl = url.parse().map_err(|error| Failure::arguments(format!("{error}")))?;
    let instance_credentials = invocation.flag("instance-credentials");
    let list = move || instar_archive::open(&url, instance_credentials)?.list("", None);
    let objects = tokio::task::spawn_blocking(list).await.map_err(failed)?.map_err(failed)?;
    let catalog = Catalog::new(objects, &invocation.text("cluster"));
    let ranges = Vec::from_iter(catalog.ranges().into_iter().map(|range| range.summary));
    if ranges.is_empty() {
        return Err(failed(catalog.plan(Target::Latest).err().unwrap_or(PlanError::Empty)));
    }
    line(if is_json { json!({ "ranges": ranges }).to_string() } else { describe(&ranges) })
}

/// A table of ranges, and a line for each hole between them.
fn describe(ranges: &[Summary]) -> String {
    let row = |Summary { cluster, start, end, bases, bytes, .. }: &Summary| {
        let revisions = format!("{} to {}", start.revision, end.revision);
        let (from, to) = (format_time(start.time_ms), format_time(end.time_ms));
        vec![cluster.clone(), from, to, revisions, bases.to_string(), go::size(*bytes)]
    };
    let header = ["CLUSTER", "FROM", "TO", "REVISIONS", "BASES", "SIZE"];
    let mut lines = vec![text_table(&header, &header[..4], ranges.iter().map(row))];
    for (at, Summary { cluster, end, missing, .. }) in ranges.iter().enumerate() {
        let next =
            ranges.get(at + 1).filter(|it| it.cluster == *cluster && it.start.index > end.index);
        match (missing, next) {
            (Some(missing), _) => lines.push(format!("Missing after {end}: {missing}.")),
            (None, Some(next)) => lines.push(format!("Gap between {end} and {}.", next.start)),
            (None, None) => {}
        }
    }
    lines.join("\n")
}

fn job(invocation: &Invocation, url: String, work_directory: &Path) -> Job {
    Job {
        url,
        instance_credentials: invocation.flag("instance-credentials"),
        cluster: invocation.text("cluster"),
        identities: invocation.list("identity").into_iter().map(PathBuf::from).collect(),
        work_directory: work_directory.to_owned(),
        export: None,
    }
}

fn target(invocation: &Invocation) -> Result<Target, Failure> {
    match (invocation.is_given("to-rev"), invocation.is_given("to-time")) {
        (true, true) => Err(Failure::arguments("give only one of --to-rev and --to-time")),
        (true, false) => Ok(Target::Revision(invocation.unsigned("to-rev"))),
        (false, false) => Ok(Target::Latest),
        (false, true) => {
            let (time_ms, reading) =
                time::parse(&invocation.text("to-time"), &chrono::Local::now())?;
            reading.into_iter().for_each(|reading| eprintln!("{reading}"));
            Ok(Target::TimeMs(time_ms))
        }
    }
}

pub async fn export(invocation: &Invocation, server: &Path) -> Result<(), Failure> {
    let ([url, path], is_json) = (arguments(invocation)?, is_json(invocation)?);
    let target = target(invocation)?;
    // Next to the file, because that disk has room for a state, and the rename needs it.
    let parent = std::path::absolute(&path)?.parent().map(Path::to_owned).unwrap_or_default();
    let directory = job::directory_in(&parent)?;
    let part = directory.path().join("backup");
    let job =
        Job { export: Some((target, part.clone())), ..job(invocation, url, directory.path()) };
    let Message::Exported(exported) = job::run(server, &job).await? else {
        return Err(job::unusable(server, "it did not export"));
    };
    fs::rename(part, &path).map_err(|error| failed(go::path_error("create", &path, &error)))?;
    let Exported { cluster, point, later, damaged } = exported;
    let bump = later.saturating_add(UNARCHIVED_ENTRIES);
    if is_json {
        let fields = json!({ "cluster": cluster, "point": point, "bump_revision": bump, "damaged": damaged });
        return line(fields.to_string());
    }
    damaged.iter().for_each(|it| eprintln!("Warning: {it}; other objects were used instead"));
    line(format!("Exported {point} of cluster {cluster} to {path}."))?;
    match target {
        Target::Revision(revision) if revision != point.revision => {
            line(format!("The log entry that made revision {revision} made later ones too."))?;
        }
        Target::TimeMs(_) if later == 0 => line("The archive has no later write.")?,
        _ => {}
    }
    line(format!(
        "To replace the cluster, restore it with --bump-revision={bump} --mark-compacted."
    ))
}

pub async fn verify(invocation: &Invocation, server: &Path) -> Result<(), Failure> {
    let ([url], is_json) = (arguments(invocation)?, is_json(invocation)?);
    let directory = job::directory_in(&std::env::temp_dir())?;
    let Message::Verified(verified) =
        job::run(server, &job(invocation, url, directory.path())).await?
    else {
        return Err(job::unusable(server, "it did not verify"));
    };
    let Verified { ranges, damaged } = &verified;
    if is_json {
        line(json!(verified).to_string())?;
    } else {
        damaged.iter().try_for_each(|it| line(format!("{it}.")))?;
        if !ranges.is_empty() {
            line(describe(ranges))?;
        }
    }
    let broken = ranges.iter().find(|range| range.missing.is_some());
    match (broken, ranges.is_empty(), damaged.is_empty()) {
        (Some(range), ..) => Err(failed(format!(
            "the archive is incomplete; the last point before the damage is {}",
            range.end
        ))),
        (None, true, _) => Err(failed("the archive has no usable base, so it restores nothing")),
        (None, false, false) => Err(failed("the archive is damaged; it restores the ranges above")),
        (None, false, true) if is_json => Ok(()),
        (None, false, true) => line("All ranges were replayed, and all digests match."),
    }
}
