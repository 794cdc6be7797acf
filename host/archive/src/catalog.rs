//! The histories in an archive, and which of them an operator means.
//!
//! Invariant: a history is chosen without `--cluster` only if no other could be meant. Only a restore
//! says that a history has replaced another. An empty cluster or a copy says nothing of the kind.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::history::{History, Plan, Range};
use crate::object::{Ancestor, Object, Point, format_time};
use crate::target::{PlanError, Target};

#[derive(Debug, Default)]
pub struct Catalog {
    /// In the order in which they began.
    histories: Vec<(HistorySummary, History)>,
    /// The highest of each number in the whole archive, whichever histories are selected.
    pub highest: Point,
}

/// A history as `archive status` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistorySummary {
    /// The name of its directory.
    pub cluster: String,
    /// The ID that members log. An archive of an earlier release has none.
    pub history: Option<String>,
    /// Its first and its last object. Not every point between them need be restorable.
    pub start: Point,
    pub end: Point,
    pub ancestor: Option<AncestorSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AncestorSummary {
    /// `restored` or `forced`.
    pub origin: &'static str,
    pub history: String,
    /// `None` if it is not in this archive.
    pub cluster: Option<String>,
    pub revision: u64,
}

impl HistorySummary {
    /// `None` for a history without objects.
    fn of(history: &History) -> Option<Self> {
        let first = history.objects().min_by_key(|it| (it.end.time_ms, it.end.index))?;
        let last = history.objects().max_by_key(|it| (it.end.time_ms, it.end.index))?;
        let lineage = history.lineage();
        let ancestor = |it: Ancestor| AncestorSummary {
            origin: it.origin(),
            history: format!("{:016x}", it.id),
            cluster: None,
            revision: it.revision,
        };
        Some(Self {
            cluster: first.chain.cluster.clone(),
            history: lineage.map(|it| format!("{:016x}", it.id)),
            start: first.end,
            end: last.end,
            ancestor: lineage.and_then(|it| it.ancestor).map(ancestor),
        })
    }

    /// Says how it began.
    pub fn origin(&self) -> String {
        let Some(AncestorSummary { origin, history, cluster, revision }) = &self.ancestor else {
            let known = if self.history.is_some() { "no" } else { "no known" };
            return format!("{known} ancestor");
        };
        let how = if *origin == "forced" { "--force-new-cluster on" } else { "restored from" };
        let name = cluster.clone().unwrap_or_else(|| format!("history {history}"));
        format!("{how} {name} at revision {revision}")
    }

    /// Whether this history was restored from another after that had ended.
    fn replaces(&self, other: &Self) -> bool {
        let is_ancestor = |it: &AncestorSummary| {
            it.origin == "restored" && Some(&it.history) == other.history.as_ref()
        };
        self.ancestor.as_ref().is_some_and(is_ancestor) && other.end.time_ms <= self.start.time_ms
    }

    fn is_named(&self, prefix: &str) -> bool {
        // Elsewhere, a cluster's ID is printed without leading zeros.
        let begins = |name: &String| {
            name.trim_start_matches('0').starts_with(prefix.trim_start_matches('0'))
        };
        begins(&self.cluster) || self.history.as_ref().is_some_and(begins)
    }
}

impl fmt::Display for HistorySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, start, end, .. } = self;
        let (from, to) = (format_time(start.time_ms), format_time(end.time_ms));
        write!(f, "{cluster}: revisions {} to {}, {from} to {to}, ", start.revision, end.revision)?;
        f.write_str(&self.origin())
    }
}

impl Catalog {
    /// Selects the histories whose directory or ID begins with `name`. A name that goes on after a
    /// slash selects chains.
    pub fn new(objects: Vec<Object>, name: &str) -> Self {
        let (name, chain) = name.split_once('/').unwrap_or((name, ""));
        let mut by_cluster = BTreeMap::<_, Vec<_>>::new();
        let mut highest = Point::default();
        for object in objects {
            highest.index = highest.index.max(object.end.index);
            highest.revision = highest.revision.max(object.end.revision);
            let cluster = &object.chain.cluster;
            if chain.is_empty() || object.chain.to_string()[cluster.len() + 1..].starts_with(chain)
            {
                by_cluster.entry(cluster.clone()).or_default().push(object);
            }
        }
        let summarised = |history| Some((HistorySummary::of(&history)?, history));
        let mut histories: Vec<_> =
            by_cluster.into_values().map(History::new).filter_map(summarised).collect();
        histories.sort_by_key(|(summary, _)| summary.start.time_ms);
        let mut clusters = BTreeMap::new();
        for (summary, _) in &histories {
            highest.time_ms = highest.time_ms.max(summary.end.time_ms);
            clusters.extend(summary.history.clone().map(|id| (id, summary.cluster.clone())));
        }
        histories.retain(|(summary, _)| summary.is_named(name));
        for ancestor in histories.iter_mut().filter_map(|(summary, _)| summary.ancestor.as_mut()) {
            ancestor.cluster = clusters.get(&ancestor.history).cloned();
        }
        Self { histories, highest }
    }

    pub fn histories(&self) -> impl Iterator<Item = &HistorySummary> {
        self.histories.iter().map(|(summary, _)| summary)
    }

    /// All objects, including the damaged ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.histories.iter().flat_map(|(_, history)| history.objects())
    }

    /// Leaves out an object that cannot be read.
    pub fn set_damaged(&mut self, object: &Object) {
        for (summary, history) in &mut self.histories {
            if summary.cluster == object.chain.cluster {
                history.set_damaged(object);
            }
        }
    }

    /// Leaves out the objects that no point from `from` to `to` needs.
    pub fn restrict(&mut self, from: Option<Target>, to: Target) {
        for (_, history) in &mut self.histories {
            history.restrict(from, to);
        }
    }

    /// The ranges of each history, from its oldest to its newest.
    pub fn ranges(&self) -> Vec<Range> {
        self.histories.iter().flat_map(|(_, history)| history.ranges()).collect()
    }

    /// Chooses the objects that restore `target`.
    pub fn plan(&self, target: Target) -> Result<Plan, PlanError> {
        self.history_with(target)?.plan(target)
    }

    /// The one history that `target` can refer to.
    pub fn history_with(&self, target: Target) -> Result<&History, PlanError> {
        let could_be_meant = |(summary, history): &&(HistorySummary, History)| match target {
            Target::Revision(revision) => has_had(summary, history, revision),
            Target::Latest | Target::TimeMs(_) => self.is_current_at(summary, target),
        };
        let mut meant = Vec::from_iter(self.histories.iter().filter(could_be_meant));
        if meant.is_empty() {
            meant.extend(&self.histories);
        }
        match meant[..] {
            [] => Err(PlanError::Empty),
            [(_, history)] => Ok(history),
            _ => Err(PlanError::Ambiguous(meant.iter().map(|it| it.0.to_string()).collect())),
        }
    }

    /// Whether a history may have been the live one at a time.
    fn is_current_at(&self, summary: &HistorySummary, target: Target) -> bool {
        let has_begun = |it: &HistorySummary| target.against(&it.start).is_ge();
        if !has_begun(summary) {
            // Its objects of that time may have expired, which matters if no other has that time.
            let has_target = |it: &HistorySummary| has_begun(it) && target.against(&it.end).is_le();
            return !self.histories().any(has_target);
        }
        !self.histories().any(|other| other.replaces(summary) && has_begun(other))
    }
}

/// Whether a history has made a revision, whether or not the archive can restore it.
fn has_had(summary: &HistorySummary, history: &History, revision: u64) -> bool {
    let revisions = || history.objects().map(|it| it.end.revision);
    // A restore may have skipped the revisions up to its first object.
    let lowest = if summary.ancestor.is_some() { revisions().min() } else { None };
    lowest <= Some(revision) && Some(revision) <= revisions().max()
}
