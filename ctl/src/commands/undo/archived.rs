//! Reads past states from the archive, and plans the revert of a revision from two of them.

use std::fs::File;

use instar_archive::Target;
use instar_plan::read::{Pairs, Span, TXN_KEYS, look_up};
use instar_plan::{Planner, Restore};

use super::backup::{self, BackupKeys};
use crate::commands::support::remote::Remote;
use crate::commands::support::replayer::Replayer;
use crate::failure::Failure;

/// Also returns the revision.
pub async fn read(
    archive: &Replayer,
    target: Target,
    spans: &[Span],
) -> Result<(BackupKeys, u64), Failure> {
    let export = archive.export(target, &std::env::temp_dir()).await?;
    let (point, cluster) = (export.exported.point, &export.exported.cluster);
    if let Target::Revision(revision) = target
        && revision != point.revision
    {
        let why = format!(
            "the archive cannot restore exactly revision {revision}, because the same log entry \
             also wrote later revisions"
        );
        let hint = format!("use --prefix with --to-rev {}", point.revision);
        return Err(Failure::error(why).with_hint(hint));
    }
    err_line!("Read {point} of cluster {cluster} from the archive.");
    Ok((backup::read(File::open(&export.file)?, spans)?, point.revision))
}

/// Unlike the live history, this cannot show that a key was created and deleted again since.
pub async fn plan(
    planner: &mut Planner<'_, Remote<'_>>,
    spans: &[Span],
    archive: &Replayer,
    revision: u64,
    rules: Restore,
) -> Result<(), Failure> {
    let (before, _) = read(archive, Target::Revision(revision - 1), spans).await?;
    let (after, _) = read(archive, Target::Revision(revision), spans).await?;
    for span in spans {
        let mut pairs = Pairs::new(before.keys_in(span), after.keys_in(span));
        loop {
            let (mut keys, mut versions) = (Vec::new(), Vec::new());
            while keys.len() < TXN_KEYS
                && let Some((key, [wanted, made])) = pairs.next().await?
            {
                if wanted != made {
                    keys.push(key);
                    versions.push((wanted, made.map(|it| it.mod_revision)));
                }
            }
            if keys.is_empty() {
                break;
            }
            let now = look_up(planner.cluster, &keys, 0).await?;
            for ((key, (wanted, made)), current) in keys.into_iter().zip(versions).zip(now) {
                let has_changed = current.as_ref().map(|it| it.mod_revision) != made;
                planner.restore(key, [wanted, current], has_changed, rules).await?;
            }
        }
    }
    Ok(())
}
