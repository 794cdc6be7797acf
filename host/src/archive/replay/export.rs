//! Replays an archive up to a point, and writes that state as an ordinary backup.
//!
//! The replay goes on to the end of the point's segment, where the digests can be compared.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use instar_archive::job::Exported;
use instar_archive::{Catalog, Object, Plan, Point, Target};
use instar_config::limits;
use instar_storage::{View, create_private};

use super::replayer::{ReplayError, Replayer};
use crate::apply::Replay;
use crate::backup::write_backup;
use crate::raft::types::{self, Entry};

pub fn run(
    replayer: &mut Replayer<'_>,
    mut catalog: Catalog,
    target: Target,
    file: &Path,
) -> Result<Exported, ReplayError> {
    loop {
        let plan = catalog.plan(target).map_err(|error| ReplayError::Plan {
            damaged: replayer.damaged.clone(),
            error: Box::new(error),
        })?;
        let point = match export(replayer, &plan, target, file) {
            Ok(point) => point,
            Err(error) => {
                replayer.skip_damaged(error, &mut catalog)?;
                continue;
            }
        };
        let cluster = plan.base.chain.cluster;
        let later = catalog.objects().filter(|it| it.chain.cluster == cluster).map(
            |Object { end, .. }| {
                end.index
                    .saturating_sub(point.index)
                    .max(end.revision.saturating_sub(point.revision))
            },
        );
        let later = later.max().unwrap_or(0);
        let damaged = replayer.damaged.clone();
        return Ok(Exported { cluster, point, later, damaged });
    }
}

/// Finds the last state that is not after the target.
struct Search {
    target: Target,
    found: Option<Arc<View>>,
    /// When the last command up to that state was proposed.
    time_ms: u64,
}

impl Search {
    /// `may_pass` says whether the entry's segment ends after the target's revision.
    fn push(&mut self, replay: &mut Replay, entry: Entry, may_pass: bool) -> io::Result<()> {
        if self.found.is_some() {
            return replay.push(entry);
        }
        let time_ms = types::command(&entry).map_or(0, |command| command.wall_time_ms);
        match self.target {
            Target::TimeMs(target) if time_ms > target => {
                self.found = Some(replay.view()?);
                replay.push(entry)?;
            }
            Target::Revision(target) if may_pass => {
                let before = replay.view()?;
                replay.push(entry)?;
                if replay.view()?.applied_state().revision > target {
                    self.found = Some(before);
                }
            }
            _ => replay.push(entry)?,
        }
        if self.found.is_none() && time_ms > 0 {
            self.time_ms = time_ms;
        }
        Ok(())
    }
}

fn export(
    replayer: &mut Replayer<'_>,
    plan: &Plan,
    target: Target,
    file: &Path,
) -> Result<Point, ReplayError> {
    let Plan { base, segments } = plan;
    let needed = segments.iter().take_while(|it| target.against(&it.end).is_ge()).count() + 1;
    replayer.expect(segments.iter().take(needed).chain([base]));
    let mut loaded = replayer.load(base)?;
    let mut search = Search { target, found: None, time_ms: base.end.time_ms };
    for segment in segments {
        let may_pass = target.against(&segment.end).is_lt();
        replayer.apply(segment, &mut loaded.replay, |_, replay, entry| {
            Ok(search.push(replay, entry, may_pass)?)
        })?;
        if search.found.is_some() {
            break;
        }
    }
    let view = search.found.map_or_else(|| loaded.replay.view(), Ok)?;
    let backup = write_backup(&view, loaded.first_machine.as_deref(), replayer.directory)?;
    copy_with_checksum(backup.file, file)?;
    let state = view.applied_state();
    Ok(Point {
        index: state.applied_index(),
        revision: state.revision.max(1),
        time_ms: search.time_ms,
    })
}

/// Appends the SHA-256 that ends every backup file.
fn copy_with_checksum(mut source: impl Read, path: &Path) -> io::Result<()> {
    let mut file = create_private(path)?;
    let mut sum = Context::new(&SHA256);
    let mut buffer = vec![0; limits::FILE_WRITE_BYTES];
    while let length @ 1.. = source.read(&mut buffer)? {
        sum.update(&buffer[..length]);
        file.write_all(&buffer[..length])?;
    }
    file.write_all(sum.finish().as_ref())?;
    file.sync_all()
}
