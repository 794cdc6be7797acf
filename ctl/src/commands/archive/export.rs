//! `archive export`: writes a backup of the state at one point in an archive, and prints how to restore it.
//!
//! The `--bump-revision` that the command suggests reaches the highest revision and log index in the archive, plus
//! 10,000,000, plus 100,000 per second since the last upload.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use instar_archive::job::Exported;
use instar_archive::{Point, Target, clock};
use serde_json::json;

use super::arguments::{arguments, is_json};
use crate::command_line::Invocation;
use crate::commands::snapshot::file::is_replaceable;
use crate::commands::support::moment;
use crate::commands::support::replayer::Replayer;
use crate::failure::Failure;
use crate::go;
use crate::output::line;

/// What `--bump-revision` allows for entries that were never archived: at least, and for each
/// millisecond since the archive's last object. A cluster may have run all that time without it.
const UNARCHIVED_ENTRIES: u64 = 10_000_000;
const UNARCHIVED_ENTRIES_PER_MS: u64 = 100;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    let ([url, path], is_json) = (arguments(&invocation)?, is_json(&invocation)?);
    let target = moment::target(&invocation, "to")?.unwrap_or(Target::Latest);
    let replayer = Replayer::new(&invocation, &url)?;
    check_replaceable(&path)?;
    // Next to the file, because that disk has room for a state, and the rename needs it.
    let parent = std::path::absolute(&path)?.parent().map(Path::to_owned).unwrap_or_default();
    let export = replayer.export(target, &parent).await?;
    check_replaceable(&path)?;
    let renamed = fs::rename(&export.file, &path);
    renamed.map_err(|error| Failure::error(go::path_error("create", &path, &error)))?;
    let Exported { cluster, point, has_later, others, highest, damaged, .. } = export.exported;
    for other in others {
        err_line!("Note: the archive also has {other}");
    }
    let bump = bump(point, highest, clock::now_ms());
    if is_json {
        let fields = json!({ "cluster": cluster, "point": point, "bump_revision": bump, "damaged": damaged });
        return line(fields.to_string());
    }
    line(format!("Exported {point} of cluster {cluster} to {path}."))?;
    match target {
        Target::Revision(revision) if revision != point.revision => {
            line(format!(
                "The export ends after revision {revision}, because the same log entry also wrote \
                 later revisions."
            ))?;
        }
        Target::TimeMs(_) if !has_later => line("The archive has no later write.")?,
        _ => {}
    }
    line(format!("With etcd's own tools, restore it with --bump-revision={bump} --mark-compacted."))
}

fn check_replaceable(path: &str) -> Result<(), Failure> {
    let is_free = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => return Err(Failure::error(go::path_error("stat", path, &error))),
        Ok(found) => found.is_file() && File::open(path).is_ok_and(is_replaceable),
    };
    if is_free {
        return Ok(());
    }
    let failure = Failure::error(format!(
        "{path} exists and is not a backup, or is encrypted, so it is not replaced"
    ));
    Err(failure.with_hint(
        "choose a file name that is not in use; if this file is a private key, pass it in \
         --identity",
    ))
}

/// Raises the revision and the index above those of every history, also of an earlier restore.
fn bump(point: Point, highest: Point, now_ms: u64) -> u64 {
    let entries = highest.index.saturating_sub(point.index);
    let revisions = highest.revision.saturating_sub(point.revision);
    let since_ms = now_ms.saturating_sub(highest.time_ms);
    let unarchived = UNARCHIVED_ENTRIES + since_ms.saturating_mul(UNARCHIVED_ENTRIES_PER_MS);
    entries.max(revisions).saturating_add(unarchived)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bump_covers_later_histories_and_the_time_without_objects() {
        let point = Point { index: 50, revision: 30, time_ms: 1_000 };
        let highest = Point { index: 70, revision: 10_000_230, time_ms: 5_000 };
        assert_eq!(bump(point, highest, 0), 20_000_200);
        assert_eq!(bump(point, highest, 65_000), 26_000_200);
    }
}
