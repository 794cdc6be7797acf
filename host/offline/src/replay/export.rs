//! Replays an archive up to a point, and writes that state as an ordinary backup.
//!
//! The replay goes on to the end of the point's segment, where the digests can be compared.

use std::path::Path;

use instar_archive::job::Exported;
use instar_archive::{Catalog, Plan, Point, Target};
use instar_node::backup::Backup;
use instar_storage::create_private;

use super::replayer::{ReplayError, Replayer};
use super::search::Search;

pub fn run(
    replayer: &mut Replayer<'_>,
    mut catalog: Catalog,
    target: Target,
    file: &Path,
) -> Result<Exported, ReplayError> {
    loop {
        let (summary, history) = catalog.history_with(target).map_err(|it| replayer.explain(it))?;
        let plan = history.plan(target).map_err(|error| replayer.explain(error))?;
        match export(replayer, &plan, target, file) {
            Ok((point, is_time_doubtful)) => {
                let others = catalog.histories().filter(|other| *other != summary);
                return Ok(Exported {
                    cluster: summary.cluster.clone(),
                    point,
                    has_later: history.objects().any(|it| it.end.index > point.index),
                    others: others.map(ToString::to_string).collect(),
                    highest: catalog.highest,
                    is_time_doubtful,
                    damaged: replayer.damaged.clone(),
                });
            }
            Err(error) => replayer.skip_damaged(error, &mut catalog)?,
        }
    }
}

/// Returns the point, and whether a wrong clock may have decided it.
fn export(
    replayer: &mut Replayer<'_>,
    plan: &Plan,
    target: Target,
    file: &Path,
) -> Result<(Point, bool), ReplayError> {
    let Plan { base, segments } = plan;
    replayer.expect(plan.needed_segments(target).iter().chain([base]));
    let mut loaded = replayer.load(base, Vec::new())?;
    let mut search = Search::new(target, base);
    for segment in segments {
        replayer.apply(segment, &mut loaded.replay, |_, replay, entry| {
            Ok(search.push(replay, entry, segment)?)
        })?;
        if search.is_done {
            break;
        }
    }
    let view = search.found.map_or_else(|| loaded.replay.view(), Ok)?;
    let backup = Backup::measure(view.clone(), loaded.first_machine.clone())?;
    let mut file = create_private(file)?;
    backup.write(&mut file)?;
    file.sync_all()?;
    let state = view.applied_state();
    let (index, revision) = (state.applied_index(), state.revision.max(1));
    Ok((Point { index, revision, time_ms: search.time_ms }, search.is_doubtful))
}
