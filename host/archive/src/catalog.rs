//! Lists the histories in an archive, and picks the one that an operator means. A cluster and each copy
//! restored from it are separate *histories*, each with its own directory.
//!
//! Invariant: without `--cluster`, a history is chosen only if no other could be meant. The archive cannot
//! tell a restore that replaced a cluster from a test restore that runs in parallel with it. Only the running
//! cluster knows which histories it has replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::archived_log::{ArchivedLog, Plan, Range};
use crate::object::{Ancestor, Chain, Kind, Object, Point, format_time};
use crate::target::{PlanError, Target};

#[derive(Debug, Default)]
pub struct Catalog {
    /// The selected histories, in the order in which they began.
    histories: Vec<(HistorySummary, ArchivedLog)>,
    /// The highest index, revision and time in the whole archive, including histories that are not selected.
    pub highest: Point,
    /// Whether `histories` has been narrowed to the running cluster's history and its ancestors.
    is_ancestry: bool,
}

/// A history as `archive status` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistorySummary {
    /// The name of the history's directory. If diverged logs share the directory, the name also has the
    /// number of this history's first chain.
    pub cluster: String,
    /// The history ID, as members print it in their logs. An archive of an earlier release has none.
    pub history: Option<String>,
    /// The positions of the history's first and last objects. Some points between them may not be restorable.
    pub start: Point,
    pub end: Point,
    pub ancestor: Option<AncestorSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AncestorSummary {
    /// How the later history branched off from this ancestor: `restored` or `forced`.
    pub origin: &'static str,
    pub history: String,
    /// The name of the ancestor's directory. `None` if the ancestor is not in this archive.
    pub cluster: Option<String>,
    pub revision: u64,
}

impl HistorySummary {
    /// `None` for a history without objects.
    fn of(cluster: String, log: &ArchivedLog) -> Option<Self> {
        let first = log.objects().min_by_key(|it| (it.end.time_ms, it.end.index))?;
        let last = log.objects().max_by_key(|it| (it.end.time_ms, it.end.index))?;
        let history = log.history();
        let ancestor = |it: Ancestor| AncestorSummary {
            origin: it.origin(),
            history: format!("{:016x}", it.id),
            cluster: None,
            revision: it.revision,
        };
        Some(Self {
            cluster,
            history: history.map(|it| format!("{:016x}", it.id)),
            start: first.end,
            end: last.end,
            ancestor: history.and_then(|it| it.ancestor).map(ancestor),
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
}

/// Whether the name of one of a history's chains, or its ID, begins with `prefix`.
fn is_named((summary, log): &(HistorySummary, ArchivedLog), prefix: &str) -> bool {
    // Elsewhere, a cluster's ID is printed without leading zeros.
    let begins =
        |name: &str| name.trim_start_matches('0').starts_with(prefix.trim_start_matches('0'));
    log.chains.keys().any(|chain| begins(&chain.to_string()))
        || summary.history.as_deref().is_some_and(begins)
}

/// Groups objects by their log: that of a directory, or of its chains from one fork to the next.
fn by_log(objects: Vec<Object>) -> BTreeMap<String, Vec<Object>> {
    let mut lowest = BTreeMap::new();
    for Chain { cluster, number, .. } in objects.iter().map(|it| &it.chain) {
        let first = lowest.entry(cluster).or_insert(*number);
        *first = (*first).min(*number);
    }
    let mut forks = BTreeMap::<_, BTreeSet<_>>::new();
    for Chain { cluster, number, .. } in objects.iter().filter(|it| it.is_fork).map(|it| &it.chain)
    {
        forks.entry(cluster.clone()).or_default().extend([lowest[cluster], *number]);
    }
    let mut logs = BTreeMap::<_, Vec<_>>::new();
    for object in objects {
        let Chain { cluster, number, .. } = &object.chain;
        let name = match forks.get(cluster).and_then(|starts| starts.range(..=number).next_back()) {
            Some(start) => format!("{cluster}/{start:06}"),
            None => cluster.clone(),
        };
        logs.entry(name).or_default().push(object);
    }
    logs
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
    /// Selects the histories whose directory, chain or ID begins with `name`.
    pub fn new(objects: Vec<Object>, name: &str) -> Self {
        let mut highest = Point::default();
        for object in &objects {
            highest.index = highest.index.max(object.end.index);
            highest.revision = highest.revision.max(object.end.revision);
        }
        let summarised = |(cluster, objects)| {
            let log = ArchivedLog::new(objects);
            Some((HistorySummary::of(cluster, &log)?, log))
        };
        let mut histories = Vec::from_iter(by_log(objects).into_iter().filter_map(summarised));
        histories.sort_by_key(|(summary, _)| summary.start.time_ms);
        let mut clusters = BTreeMap::new();
        for (summary, _) in &histories {
            highest.time_ms = highest.time_ms.max(summary.end.time_ms);
            clusters.extend(summary.history.clone().map(|id| (id, summary.cluster.clone())));
        }
        histories.retain(|history| is_named(history, name));
        for ancestor in histories.iter_mut().filter_map(|(summary, _)| summary.ancestor.as_mut()) {
            ancestor.cluster = clusters.get(&ancestor.history).cloned();
        }
        Self { histories, highest, is_ancestry: false }
    }

    /// Keeps only the history that has a chain, and its ancestors.
    pub fn keep_ancestry_of(&mut self, chain: &str) -> Result<(), PlanError> {
        let live = self.histories.iter().position(|history| is_named(history, chain));
        let mut kept = vec![self.histories.remove(live.ok_or(PlanError::OtherCluster)?)];
        while let Some(ancestor) = kept.last().and_then(|(last, _)| last.ancestor.clone()) {
            let is_ancestor =
                |(it, _): &mut (HistorySummary, _)| it.history.as_ref() == Some(&ancestor.history);
            let before = kept.len();
            kept.extend(self.histories.extract_if(.., is_ancestor));
            if kept.len() == before {
                break;
            }
        }
        kept.reverse();
        self.histories = kept;
        self.is_ancestry = true;
        Ok(())
    }

    pub fn histories(&self) -> impl Iterator<Item = &HistorySummary> {
        self.histories.iter().map(|(summary, _)| summary)
    }

    /// All objects, including the damaged ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.histories.iter().flat_map(|(_, log)| log.objects())
    }

    /// Leaves out an object that cannot be read.
    pub fn set_damaged(&mut self, object: &Object) {
        for (_, log) in &mut self.histories {
            if log.chains.contains_key(&object.chain) {
                log.set_damaged(object);
            }
        }
    }

    /// See [`ArchivedLog::set_empty_damaged`].
    pub fn set_empty_damaged(&mut self) {
        for (_, log) in &mut self.histories {
            log.set_empty_damaged();
        }
    }

    /// Leaves out the objects that no point from `from` to `to` needs.
    pub fn restrict(&mut self, from: Option<Target>, to: Target) {
        for (_, log) in &mut self.histories {
            log.restrict(from, to);
        }
    }

    /// The ranges of each history, from its oldest to its newest.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges = Vec::new();
        for (summary, log) in &self.histories {
            for mut range in log.ranges() {
                range.summary.cluster.clone_from(&summary.cluster);
                ranges.push(range);
            }
        }
        ranges
    }

    /// Names each history that has no range because it has no base, so that nothing of it can be
    /// restored or verified.
    pub fn missing_bases(&self) -> Vec<String> {
        let has_base = |log: &ArchivedLog| log.objects().any(|it| it.kind == Kind::Base);
        let without_base = self.histories.iter().filter(|(_, log)| !has_base(log));
        without_base.map(|(it, _)| format!("{} lacks a base snapshot", it.cluster)).collect()
    }

    /// Chooses the objects that restore `target`.
    pub fn plan(&self, target: Target) -> Result<Plan, PlanError> {
        self.history_with(target)?.1.plan(target)
    }

    /// The one history that `target` can refer to.
    pub fn history_with(
        &self,
        target: Target,
    ) -> Result<&(HistorySummary, ArchivedLog), PlanError> {
        let could_be_meant = |(summary, log): &&(HistorySummary, ArchivedLog)| match target {
            Target::Revision(revision) => has_had(summary, log, revision),
            Target::Latest | Target::TimeMs(_) => self.is_current_at(summary, target),
        };
        let mut meant = Vec::from_iter(self.histories.iter().filter(could_be_meant));
        if meant.is_empty() {
            meant.extend(&self.histories);
        }
        match meant[..] {
            [] => Err(PlanError::Empty),
            [only] => Ok(only),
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
        let is_replaced = self.histories().any(|other| other.replaces(summary) && has_begun(other));
        !(self.is_ancestry && is_replaced)
    }
}

/// Whether a history has made a revision, whether or not the archive can restore it.
fn has_had(summary: &HistorySummary, log: &ArchivedLog, revision: u64) -> bool {
    let revisions = || log.objects().map(|it| it.end.revision);
    // A restore may have skipped the revisions up to its first object.
    let lowest = if summary.ancestor.is_some() { revisions().min() } else { None };
    lowest <= Some(revision) && Some(revision) <= revisions().max()
}
