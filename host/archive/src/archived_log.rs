//! Works out which points in time one cluster's archived objects can restore, from the objects' names alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::clock;
use crate::object::{Chain, History, Kind, Object, Point};
use crate::target::{PlanError, Target};

#[derive(Debug, Default)]
pub struct ArchivedLog {
    /// The objects of each chain, by their first index, and then by their last.
    pub(crate) chains: BTreeMap<Chain, Vec<Object>>,
    /// Objects that cannot be read. They still show that later points existed.
    pub(crate) damaged: Vec<Object>,
}

/// Points that follow each other without a hole, and can all be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    /// The base snapshots, in order. There is at least one.
    pub bases: Vec<Object>,
    /// The segments after the first base snapshot, in order. Each ends later than the one before.
    pub segments: Vec<Object>,
    pub summary: Summary,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub cluster: String,
    pub start: Point,
    pub end: Point,
    pub bases: usize,
    pub bytes: u64,
    /// Names the segment or base that is missing after the end, if there are later objects.
    pub missing: Option<String>,
}

impl Summary {
    /// Of the ranges of one history, in their listed order, the one that the cluster continued last.
    pub fn newest<T>(ranges: &[T], summary: fn(&T) -> &Self) -> Option<&T> {
        ranges.iter().reduce(|newest, next| {
            if summary(next).is_newer_than(summary(newest)) { next } else { newest }
        })
    }

    /// Compares with a range of the same history that is listed before it. The index decides, because a clock
    /// can be wrong, unless a later chain has begun at a lower one: then the cluster has lost entries.
    fn is_newer_than(&self, before: &Self) -> bool {
        self.end.index >= before.end.index || self.start.time_ms > before.end.time_ms
    }
}

/// A base, and the segments after it. The target is within them, or at their end.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub base: Object,
    pub segments: Vec<Object>,
}

impl Plan {
    /// The segments up to the first that ends after `target`.
    pub fn needed_segments(&self, target: Target) -> &[Object] {
        let before = self.segments.iter().take_while(|it| target.against(&it.end).is_ge()).count();
        &self.segments[..self.segments.len().min(before + 1)]
    }
}

impl ArchivedLog {
    /// Takes the objects of one cluster, and corrects their times.
    pub fn new(objects: Vec<Object>) -> Self {
        let mut chains = BTreeMap::<_, Vec<_>>::new();
        for object in objects {
            chains.entry(object.chain.clone()).or_default().push(object);
        }
        for objects in chains.values_mut() {
            correct_times(objects);
            objects.sort_by_key(|it| (it.first(), it.end.index, it.end.time_ms));
        }
        Self { chains, damaged: Vec::new() }
    }

    /// All objects, including the damaged ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.chains.values().flatten().chain(&self.damaged)
    }

    /// `None` until a base is uploaded with a history ID.
    pub fn history(&self) -> Option<History> {
        self.objects().filter_map(|object| object.history).last()
    }

    /// Leaves out an object that cannot be read.
    pub(crate) fn set_damaged(&mut self, object: &Object) {
        self.damaged.push(object.clone());
        self.chains.entry(object.chain.clone()).or_default().retain(|it| it != object);
    }

    /// Leaves out the objects that have lost their content, for a caller that does not find damage
    /// by reading.
    pub fn set_empty_damaged(&mut self) {
        for objects in self.chains.values_mut() {
            self.damaged.extend(objects.extract_if(.., |it| it.bytes == 0));
        }
    }

    /// Leaves out the objects that no point from `from` to `to` needs.
    pub(crate) fn restrict(&mut self, from: Option<Target>, to: Target) {
        self.chains.retain(|_, objects| {
            let bases = || objects.iter().filter(|it| it.kind == Kind::Base);
            let is_early = |it: &Object| from.is_some_and(|from| from.against(&it.end).is_gt());
            let is_late = |it: &&Object| to.against(&it.end).is_lt();
            let begins_late = bases().next().or(objects.first()).is_some_and(|it| is_late(&it));
            if objects.iter().all(is_early) || begins_late {
                return false;
            }
            let reaches = |it: &&Object| from.is_some_and(|from| from.against(&it.end).is_ge());
            let first = bases().rfind(reaches).map_or(0, |base| base.end.index);
            let last = objects.iter().filter(|it| to.against(&it.end).is_le());
            let last = last.map(|it| it.end.index).min().unwrap_or(u64::MAX);
            objects.retain(|it| it.end.index >= first && it.first() <= last);
            true
        });
    }

    /// The ranges, from the oldest to the newest.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges =
            Vec::from_iter(self.chains.values().flat_map(|it| ranges_of(it, &self.damaged)));
        let Some(last) = newest(&ranges) else { return ranges };
        // A chain without a base has no range, so the newest range reports it. An earlier one is
        // what an interrupted expiry has left, or the cluster has replaced it after a gap.
        let lacks_base = |(chain, objects): &(&Chain, &Vec<Object>)| {
            let damaged = self.damaged.iter().filter(|it| it.chain == **chain);
            is_without_base(objects) && objects.iter().chain(damaged).any(|it| is_after(it, last))
        };
        if let Some((chain, _)) = self.chains.iter().find(lacks_base) {
            let first_base = last.bases[0].clone();
            for range in ranges.iter_mut().filter(|range| range.bases[0] == first_base) {
                let missing = &mut range.summary.missing;
                missing.get_or_insert_with(|| format!("{chain}/base lacks a base snapshot"));
            }
        }
        ranges
    }

    /// The last point that can be restored.
    pub fn last_point(&self) -> Option<Point> {
        newest(&self.ranges()).map(|range| range.summary.end)
    }

    /// Chooses the objects that restore `target`. A time after the last write is that write's.
    pub fn plan(&self, target: Target) -> Result<Plan, PlanError> {
        let ranges = self.ranges();
        let covers = |range: &&Range| {
            target.against(&range.summary.start).is_ge()
                && target.against(&range.summary.end).is_le()
        };
        let range = ranges.iter().rfind(covers).or_else(|| self.at_the_end(&ranges, target));
        let Some(range) = range else { return Err(self.unreachable(&ranges, target)) };
        let base = range.bases.iter().rfind(|base| target.against(&base.end).is_ge());
        let base = base.unwrap_or(&range.bases[0]).clone();
        let segments = range.segments.iter().filter(|it| it.end.index > base.end.index);
        let segments: Vec<Object> = segments.cloned().collect();
        assert!(continues(&base, &segments), "the plan for {target} leaves out an entry");
        Ok(Plan { segments, base })
    }

    /// The newest range, if the target is after it and the archive has no later write.
    fn at_the_end<'r>(&self, ranges: &'r [Range], target: Target) -> Option<&'r Range> {
        let newest = newest(ranges)?;
        let Summary { end, missing, .. } = &newest.summary;
        if matches!(target, Target::Revision(_)) || target.against(end).is_le() {
            return None;
        }
        // Two members may write at once, with different clocks. So a readable object must be later
        // in both respects, or an intact archive could be refused.
        let is_later = |it: &Object| it.end.time_ms > end.time_ms && it.end.index > end.index;
        let has_later = self.chains.values().flatten().any(is_later)
            || self.damaged.iter().any(|it| is_after(it, newest));
        (missing.is_none() && !has_later).then_some(newest)
    }

    fn unreachable(&self, ranges: &[Range], target: Target) -> PlanError {
        let summaries = || ranges.iter().map(|range| &range.summary);
        let before = summaries().filter(|it| target.against(&it.end).is_gt());
        let before = before.max_by_key(|it| it.end.time_ms);
        let after = summaries().map(|it| it.start).filter(|it| target.against(it).is_lt());
        let after = after.min_by_key(|it| it.time_ms);
        let has_target = |objects: &[Object]| {
            objects.first().is_some_and(|it| target.against(&it.end).is_ge())
                && objects.last().is_some_and(|it| target.against(&it.end).is_le())
        };
        let is_open_ended = after.is_none() && !matches!(target, Target::Revision(_));
        let chain = self
            .chains
            .iter()
            .rfind(|(_, it)| has_target(it) || is_open_ended && is_without_base(it));
        let cause = match (before.and_then(|it| it.missing.clone()), chain, before, after) {
            (Some(missing), ..) => missing,
            (_, Some((chain, _)), ..) => format!("{chain}/base lacks a base snapshot before it"),
            (_, _, Some(_), Some(_)) => "the archive has a gap there".to_owned(),
            (_, _, None, Some(_)) => "the archive begins after it".to_owned(),
            (_, _, _, None) => "the archive ends before it".to_owned(),
        };
        PlanError::Unreachable { target, cause, before: before.map(|it| it.end), after }
    }
}

fn correct_times(objects: &mut [Object]) {
    objects.sort_by_key(|it| (it.end.index, it.end.time_ms));
    let mut times = Vec::from_iter(objects.iter().map(|it| it.end.time_ms));
    clock::correct(&mut times, clock::now_ms());
    for (object, time_ms) in objects.iter_mut().zip(times) {
        if time_ms != object.end.time_ms {
            object.wrong_time_ms = Some(std::mem::replace(&mut object.end.time_ms, time_ms));
        }
    }
}

fn newest(ranges: &[Range]) -> Option<&Range> {
    Summary::newest(ranges, |range| &range.summary)
}

/// Whether the cluster wrote an object after a range of another chain. Two of three signs decide,
/// because each can mislead: a clock steps back, a cluster loses entries, and two members choose
/// the same number for their chains.
fn is_after(object: &Object, range: &Range) -> bool {
    let signs = [
        object.end.time_ms > range.summary.end.time_ms,
        object.end.index > range.summary.end.index,
        object.chain.number > range.bases[0].chain.number,
    ];
    signs.into_iter().filter(|is_later| *is_later).count() >= 2
}

/// Whether each segment adds entries to the objects before it, and leaves none out.
fn continues(base: &Object, segments: &[Object]) -> bool {
    let before = std::iter::once(base).chain(segments);
    before
        .zip(segments)
        .all(|(before, next)| (next.first()..=next.end.index).contains(&(before.end.index + 1)))
}

fn is_without_base(objects: &[Object]) -> bool {
    objects.iter().all(|it| it.kind != Kind::Base)
}

/// The ranges of one chain.
pub(crate) fn ranges_of(objects: &[Object], damaged: &[Object]) -> Vec<Range> {
    let mut ranges = Vec::<Range>::new();
    for base in objects.iter().filter(|it| it.kind == Kind::Base) {
        if ranges.last().is_none_or(|range| range.summary.end.index < base.end.index) {
            ranges.push(range_from(base, objects, damaged));
        }
        let last = ranges.len() - 1;
        let Range { bases, summary, .. } = &mut ranges[last];
        let is_within = (summary.start.index..=summary.end.index).contains(&base.end.index);
        assert!(is_within, "{base} is outside its range");
        bases.push(base.clone());
        summary.bases += 1;
        summary.bytes += base.bytes;
    }
    ranges
}

/// The range that starts at a base, without its bases.
fn range_from(base: &Object, objects: &[Object], damaged: &[Object]) -> Range {
    let mut end = base.end;
    let mut segments = Vec::new();
    for segment in objects.iter().filter(|it| it.kind != Kind::Base) {
        if segment.first() <= end.index + 1 && segment.end.index > end.index {
            // The clocks of two members may differ.
            end = Point { time_ms: segment.end.time_ms.max(end.time_ms), ..segment.end };
            segments.push(segment.clone());
        }
    }
    debug_assert!(continues(base, &segments), "the range from {base} leaves out an entry");
    let is_later = |it: &&Object| it.chain == base.chain && it.end.index > end.index;
    let next =
        objects.iter().find(is_later).map(|it| it.first() - u64::from(it.kind != Kind::Base));
    let last = next.or_else(|| damaged.iter().filter(is_later).map(|it| it.end.index).max());
    let missing = last.map(|last| {
        let first = end.index + 1;
        format!("{}/log lacks the segment with the entries {first} to {last}", base.chain)
    });
    let cluster = base.chain.cluster.clone();
    let bytes = segments.iter().map(|it| it.bytes).sum();
    let summary = Summary { cluster, start: base.end, end, bases: 0, bytes, missing };
    Range { bases: Vec::new(), segments, summary }
}
