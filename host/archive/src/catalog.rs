//! What a list of objects can restore, judged by their names.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::object::{Chain, Kind, Object, Point, format_time};

#[derive(Debug, Default)]
pub struct Catalog {
    /// The objects of each chain, by their first index, and then by their last.
    pub(crate) chains: BTreeMap<Chain, Vec<Object>>,
    /// Objects that cannot be read. They still show that later points existed.
    damaged: Vec<Object>,
}

/// Points that follow each other without a hole, and can all be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    /// In order, and never empty.
    pub bases: Vec<Object>,
    /// Those after the first base, in order. Each ends later than the one before.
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

/// The point to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Latest,
    Revision(u64),
    TimeMs(u64),
}

impl Target {
    /// Compares the target with a point.
    pub fn against(self, point: &Point) -> std::cmp::Ordering {
        match self {
            Self::Latest => std::cmp::Ordering::Greater,
            Self::Revision(revision) => revision.cmp(&point.revision),
            Self::TimeMs(time_ms) => time_ms.cmp(&point.time_ms),
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest point"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::TimeMs(time_ms) => f.write_str(&format_time(*time_ms)),
        }
    }
}

/// A base, and the segments after it. The target is within them, or at their end.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub base: Object,
    pub segments: Vec<Object>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("the archive has no objects; check the URL and --cluster")]
    Empty,
    #[error("the archive has that point for several clusters; choose one with --cluster: {0}")]
    Ambiguous(String),
    #[error("cannot restore {target}: {cause}; {}", closest(.before, .after))]
    Unreachable { target: Target, cause: String, before: Option<Point>, after: Option<Point> },
}

fn closest(before: &Option<Point>, after: &Option<Point>) -> String {
    let last = "the last point before it that can be restored is";
    match (before, after) {
        (Some(before), Some(after)) => format!("{last} {before}, and the next is {after}"),
        (Some(before), None) => format!("{last} {before}"),
        (None, Some(after)) => format!("the first point that can be restored is {after}"),
        (None, None) => "no point can be restored".to_owned(),
    }
}

impl Catalog {
    /// Takes the objects of the clusters whose directories begin with `cluster`.
    pub fn new(objects: Vec<Object>, cluster: &str) -> Self {
        let mut chains = BTreeMap::<_, Vec<_>>::new();
        // Elsewhere, a cluster's ID is printed without leading zeros.
        let is_wanted = |it: &Object| {
            it.chain.cluster.trim_start_matches('0').starts_with(cluster.trim_start_matches('0'))
        };
        for object in objects.into_iter().filter(is_wanted) {
            chains.entry(object.chain.clone()).or_default().push(object);
        }
        for objects in chains.values_mut() {
            objects.sort_by_key(|it| (it.first(), it.end.index, it.end.time_ms));
        }
        Self { chains, damaged: Vec::new() }
    }

    /// All objects, including the damaged ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.chains.values().flatten().chain(&self.damaged)
    }

    /// Leaves out an object that cannot be read.
    pub fn set_damaged(&mut self, object: &Object) {
        self.damaged.push(object.clone());
        self.chains.entry(object.chain.clone()).or_default().retain(|it| it != object);
    }

    /// The ranges of each cluster, from its oldest to its newest.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges =
            Vec::from_iter(self.chains.values().flat_map(|it| ranges_of(it, &self.damaged)));
        // A chain without a base has no range, so the range before it reports it. One that is older
        // than that range is what an interrupted expiry has left.
        for (chain, objects) in self.chains.iter().filter(|(_, it)| is_without_base(it)) {
            let order = |it: &Summary| (it.cluster == chain.cluster, it.end.time_ms);
            let summaries = ranges.iter_mut().map(|range| &mut range.summary);
            if let Some(before) = summaries.max_by_key(|it| order(it))
                && objects.iter().any(|it| it.end.time_ms > before.end.time_ms)
            {
                before.missing.get_or_insert_with(|| format!("{chain}/base lacks a base snapshot"));
            }
        }
        ranges
    }

    /// Chooses the objects that restore `target`. A time after the last write is that write's.
    pub fn plan(&self, target: Target) -> Result<Plan, PlanError> {
        let ranges = self.ranges();
        let covers = |range: &&Range| {
            target.against(&range.summary.start).is_ge()
                && target.against(&range.summary.end).is_le()
        };
        let mut found = Vec::from_iter(ranges.iter().filter(covers));
        if found.is_empty() && !matches!(target, Target::Revision(_)) {
            found = self.at_the_end(&ranges, target);
        }
        let Some(range) = found.last() else { return Err(self.unreachable(&ranges, target)) };
        let mut clusters = Vec::from_iter(found.iter().map(|it| it.summary.cluster.as_str()));
        clusters.dedup();
        if clusters.len() > 1 {
            return Err(PlanError::Ambiguous(clusters.join(", ")));
        }
        let base = range.bases.iter().rfind(|base| target.against(&base.end).is_ge());
        let base = base.unwrap_or(&range.bases[0]).clone();
        let segments = range.segments.iter().filter(|it| it.end.index > base.end.index);
        let segments: Vec<Object> = segments.cloned().collect();
        assert!(continues(&base, &segments), "the plan for {target} leaves out an entry");
        Ok(Plan { segments, base })
    }

    /// The newest range, if the target is after it and the archive has no later write. With it come
    /// the ranges of other clusters that ran at the same time.
    fn at_the_end<'r>(&self, ranges: &'r [Range], target: Target) -> Vec<&'r Range> {
        let Some(newest) = ranges.iter().max_by_key(|range| range.summary.end.time_ms) else {
            return Vec::new();
        };
        let Summary { cluster, start, end, missing, .. } = &newest.summary;
        let is_later = |it: &Object| {
            it.end.time_ms > end.time_ms
                && (it.chain.cluster != *cluster || it.end.index > end.index)
        };
        if target.against(end).is_le() || missing.is_some() || self.objects().any(is_later) {
            return Vec::new();
        }
        let is_concurrent =
            |it: &&Range| it.summary.cluster != *cluster && it.summary.end.time_ms > start.time_ms;
        ranges.iter().filter(is_concurrent).chain([newest]).collect()
    }

    fn unreachable(&self, ranges: &[Range], target: Target) -> PlanError {
        if self.chains.is_empty() {
            return PlanError::Empty;
        }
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
