//! Reads past states from the archive, and plans the revert of a revision from two of them.

use std::fs::File;

use bytes::Bytes;
use instar_archive::Target;
use proto::mvccpb::KeyValue;

use super::plan::Plan;
use super::prefix::{Pairs, Source};
use super::{backup, revision};
use crate::commands::archive::job::Replayer;
use crate::commands::support::past_events::Span;
use crate::failure::Failure;

pub async fn read(archive: &Replayer, target: Target, spans: &[Span]) -> Result<Source, Failure> {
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
    Ok(Source::Backup(Box::new(backup::read(File::open(&export.file)?, spans)?)))
}

/// Unlike the live history, this cannot show that a key was created and deleted again since.
pub async fn plan(
    plan: &mut Plan<'_>,
    spans: &[Span],
    archive: &Replayer,
    revision: u64,
) -> Result<(), Failure> {
    let before = read(archive, Target::Revision(revision - 1), spans).await?;
    let after = read(archive, Target::Revision(revision), spans).await?;
    for span in spans {
        let mut pairs = Pairs::new([&before, &after], span);
        let mut batch = Vec::new();
        while let Some((key, [wanted, made])) = pairs.next(plan.client).await? {
            if wanted != made {
                batch.push((key, wanted, made.map(|it| it.mod_revision)));
            }
            if batch.len() == plan.batch_keys {
                plan_batch(plan, std::mem::take(&mut batch)).await?;
            }
        }
        plan_batch(plan, batch).await?;
    }
    Ok(())
}

/// Each key has its state before the revision, and its `mod_revision` after it.
async fn plan_batch(
    plan: &mut Plan<'_>,
    batch: Vec<(Bytes, Option<KeyValue>, Option<i64>)>,
) -> Result<(), Failure> {
    let keys = Vec::from_iter(batch.iter().map(|(key, ..)| key.clone()));
    let now = revision::read(plan.client, &keys, 0).await?;
    for ((key, wanted, made), current) in batch.into_iter().zip(now) {
        let has_changed = current.as_ref().map(|it| it.mod_revision) != made;
        plan.add(key, wanted, current, has_changed).await?;
    }
    Ok(())
}
