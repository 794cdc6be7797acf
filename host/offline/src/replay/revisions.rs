//! Lists the revisions in an archive that changed keys with a prefix, for `history --from-archive`.
//!
//! A replay can only go forwards. To find the latest changes, it therefore starts at the newest
//! base snapshot, and then at earlier ones, until it has found enough.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use instar_apply::{KEY_TABLE, Observer, WatchEvent};
use instar_archive::job::{Listed, Revision, RevisionFilter};
use instar_archive::{Catalog, Object, Point, Summary};
use instar_runtime::Outcome;
use instar_storage::{Tables, View};
use parking_lot::Mutex;

use super::replayer::{ReplayError, Replayer};

pub fn run(
    replayer: &mut Replayer<'_>,
    catalog: &Catalog,
    filter: &RevisionFilter,
) -> Result<Listed, ReplayError> {
    let (_, history) =
        catalog.history_with(filter.last).map_err(|error| replayer.explain(error))?;
    let mut listed = Listed { revisions: Vec::new(), searched_after: 0, gaps: Vec::new() };
    // The last revision before the ranges that were searched.
    let mut next = history.objects().map(|it| it.end.revision).max().unwrap_or(0);
    for range in history.ranges().iter().rev() {
        let Summary { start, end, .. } = range.summary;
        let is_wanted = filter.last.against(&end).is_gt() && listed.revisions.len() < filter.limit;
        if is_wanted && end.revision < next {
            listed.gaps.push((end.revision + 1, next));
        }
        next = start.revision;
        let mut end = end.index;
        for base in range.bases.iter().rev() {
            if filter.last.against(&base.end).is_ge() && listed.revisions.len() < filter.limit {
                let is_needed = |it: &&Object| it.end.index > base.end.index && it.first() <= end;
                let segments = Vec::from_iter(range.segments.iter().filter(is_needed));
                let wanted = filter.limit - listed.revisions.len();
                let found = between(replayer, (base, &segments, end), filter, wanted)?;
                listed.revisions.extend(found.into_iter().rev());
                listed.searched_after = base.end.revision;
            }
            end = base.end.index;
        }
    }
    Ok(listed)
}

/// The last `wanted` revisions after a base, up to the entry `end`.
fn between(
    replayer: &mut Replayer<'_>,
    (base, segments, end): (&Object, &[&Object], u64),
    filter: &RevisionFilter,
    wanted: usize,
) -> Result<VecDeque<Revision>, ReplayError> {
    let mut found = VecDeque::new();
    if end == base.end.index {
        return Ok(found);
    }
    replayer.expect(segments.iter().copied().chain([base]));
    let collector = Arc::new(Collector { filter: filter.clone(), state: Mutex::default() });
    let mut loaded = replayer.load(base, vec![collector.clone()])?;
    let mut last_revision = i64::MAX;
    for segment in segments {
        replayer.apply(segment, &mut loaded.replay, |_, replay, entry| {
            if entry.log_id.index == end + 1 {
                last_revision = replay.view()?.applied_state().revision.cast_signed();
            }
            Ok(replay.push(entry)?)
        })?;
        let Collected { revisions, error } = std::mem::take(&mut *collector.state.lock());
        if let Some(error) = error {
            return Err(error.into());
        }
        for mut revision in revisions.into_iter().filter(|it| it.number <= last_revision) {
            let time_ms = match loaded.replay.times().at_or_after(revision.number.unsigned_abs()) {
                Some(stamp_ms) if segment.wrong_time_ms.is_none() => stamp_ms,
                _ => segment.end.time_ms,
            };
            revision.time_ms = Some(time_ms);
            let point = Point { index: 0, revision: revision.number.unsigned_abs(), time_ms };
            if filter.last.against(&point).is_ge() {
                found.push_back(revision);
                found.drain(..found.len().saturating_sub(wanted));
            }
        }
        if filter.last.against(&segment.end).is_lt() {
            break;
        }
    }
    Ok(found)
}

/// Summarises the revisions of each applied batch. A batch never compacts its own revisions.
struct Collector {
    filter: RevisionFilter,
    state: Mutex<Collected>,
}

#[derive(Default)]
struct Collected {
    revisions: Vec<Revision>,
    error: Option<io::Error>,
}

impl Collector {
    fn summarise(&self, view: &View, outcomes: &[Outcome]) -> io::Result<Vec<Revision>> {
        let mut revisions = Vec::<Revision>::new();
        let keys = view.table_named(KEY_TABLE);
        for row in
            outcomes.iter().flat_map(|it| it.events.iter()).filter(|it| Some(it.table) == keys)
        {
            let mut event = None;
            let mut read = |value: &[u8]| event = WatchEvent::from_row(&row.key, value);
            view.get(row.table, &row.key, &mut read).map_err(io::Error::other)?;
            let event = event.ok_or_else(|| io::Error::other("a revision has an invalid row"))?;
            if !event.key().starts_with(&self.filter.prefix) {
                continue;
            }
            let last = revisions.pop_if(|last| last.number == event.revision);
            let mut revision =
                last.unwrap_or_else(|| Revision { number: event.revision, ..Revision::default() });
            revision.add(event.key(), event.is_delete);
            revisions.push(revision);
        }
        revisions.retain(|revision| revision.deletes >= self.filter.min_deletes);
        Ok(revisions)
    }
}

impl Observer for Collector {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        match self.summarise(view, outcomes) {
            Ok(revisions) => self.state.lock().revisions.extend(revisions),
            Err(error) => self.state.lock().error = Some(error),
        }
    }
}
