//! Resource usage and recent log lines of the modules on this member, since it started.
//!
//! - The data is local and not replicated. It differs between members and is lost on restart.
//! - Running a module never waits for a reader. A slow reader loses the oldest lines, and
//!   receives their count.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use instar_metrics::{ModuleCounters, Timeline, metrics};
use parking_lot::Mutex;
use proto::instar::v1::ProcedureCalls;
use tokio::sync::watch;

use super::log::Lines;
use super::types::Export;
use crate::limits::{MODULE_COUNTED_PROCEDURES, MODULE_LOG_LINES};

/// Totals over all runs of one export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub runs: u64,
    /// Runs that failed.
    pub failures: u64,
    pub fuel: u64,
    pub time: Duration,
}

/// A line that a module logged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub level: &'static str,
    pub text: String,
    /// The index of the entry during which it was logged.
    pub index: u64,
}

/// Consecutive log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub lines: Vec<Line>,
    /// The number of the next line to read.
    pub next: u64,
    /// How many lines before these were dropped.
    pub dropped: u64,
}

/// The name under which unknown procedures are counted, and those beyond the limit.
const OTHER_PROCEDURES: &str = "other";

/// How a procedure has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// With a result, or by waiting.
    Accepted,
    Rejected,
    /// The module has no such procedure.
    Unknown,
}

/// One call of an export.
pub(crate) struct Run<'a> {
    pub export: Export,
    /// The procedure's name and how it answered, if this run is a call or a query.
    pub procedure: Option<(&'a str, Answer)>,
    pub failed: bool,
    pub fuel: u64,
    pub started: Instant,
    pub time: Duration,
}

#[derive(Default)]
struct Record {
    usage: BTreeMap<Export, (Usage, ModuleCounters)>,
    procedures: Vec<ProcedureCalls>,
    /// When it ran on the apply thread.
    timeline: Timeline,
    lines: VecDeque<Line>,
    /// The number of the oldest retained line.
    first: u64,
}

impl Record {
    fn count(&mut self, procedure: &str, answer: Answer) {
        let position = |name: &str| self.procedures.iter().position(|it| it.procedure == name);
        let has_room =
            answer != Answer::Unknown && self.procedures.len() < MODULE_COUNTED_PROCEDURES;
        let name =
            if has_room || position(procedure).is_some() { procedure } else { OTHER_PROCEDURES };
        let at = position(name).unwrap_or(self.procedures.len());
        if at == self.procedures.len() {
            self.procedures.push(ProcedureCalls {
                procedure: name.to_owned(),
                calls: 0,
                rejected: 0,
            });
        }
        self.procedures[at].calls += 1;
        self.procedures[at].rejected += u64::from(answer != Answer::Accepted);
    }
}

/// Telemetry of all modules, by name. Bounded by the number of module slots, because only activated
/// modules run and removed ones are forgotten.
pub struct Telemetry {
    records: Mutex<BTreeMap<String, Record>>,
    grown: watch::Sender<()>,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self { records: Mutex::default(), grown: watch::Sender::new(()) }
    }
}

impl Telemetry {
    pub(super) fn record(&self, module: &str, run: Run<'_>) {
        self.with_record(module, |record| {
            let new = || (Usage::default(), metrics().modules.counters(module, run.export.name()));
            let (usage, counters) = record.usage.entry(run.export).or_insert_with(new);
            usage.runs += 1;
            usage.failures += u64::from(run.failed);
            usage.fuel += run.fuel;
            usage.time += run.time;
            counters.add(run.failed, run.fuel, run.time);
            if let Some((procedure, answer)) = run.procedure {
                record.count(procedure, answer);
            }
            if run.export != Export::Query {
                record.timeline.add(run.started, run.time);
            }
        });
    }

    /// Keeps the lines that were logged during the entry at `index`.
    pub(super) fn log(&self, module: &str, index: u64, lines: Lines) {
        if lines.is_empty() {
            return;
        }
        let lines = lines.emit(module);
        self.with_record(module, |record| {
            for (level, text) in lines {
                if record.lines.len() == MODULE_LOG_LINES {
                    record.lines.pop_front();
                    record.first += 1;
                }
                record.lines.push_back(Line { level, text, index });
            }
        });
        self.grown.send_replace(());
    }

    fn with_record(&self, module: &str, change: impl FnOnce(&mut Record)) {
        let mut records = self.records.lock();
        match records.get_mut(module) {
            Some(record) => change(record),
            None => change(records.entry(module.to_owned()).or_default()),
        }
    }

    /// The usage of each export of each module.
    pub fn usage(&self) -> Vec<(String, Export, Usage)> {
        let records = self.records.lock();
        let mut all = Vec::new();
        for (name, record) in records.iter() {
            let usage = record.usage.iter();
            all.extend(usage.map(|(export, (usage, _))| (name.clone(), *export, *usage)));
        }
        all
    }

    /// A module's calls and queries, in the order of their names.
    pub fn procedures(&self, module: &str) -> Vec<ProcedureCalls> {
        let mut all =
            self.records.lock().get(module).map_or_else(Vec::new, |it| it.procedures.clone());
        all.sort_by(|a, b| a.procedure.cmp(&b.procedure));
        all
    }

    /// The modules that ran on the apply thread between two moments, and for how long.
    pub fn busy_between(&self, from: Instant, to: Instant) -> Vec<(String, Duration)> {
        let records = self.records.lock();
        let times =
            records.iter().map(|(name, it)| (name.clone(), it.timeline.busy_between(from, to)));
        times.filter(|(_, time)| !time.is_zero()).collect()
    }

    /// The line number from which to read a module's last `lines` lines.
    pub fn tail(&self, module: &str, lines: u64) -> u64 {
        let records = self.records.lock();
        records
            .get(module)
            .map_or(0, |record| record.first + (record.lines.len() as u64).saturating_sub(lines))
    }

    /// The modules that have run.
    pub fn modules(&self) -> Vec<String> {
        self.records.lock().keys().cloned().collect()
    }

    /// Forgets a removed module, whose name may be reused.
    pub fn forget(&self, module: &str) {
        self.records.lock().remove(module);
        metrics().modules.forget(module, &Export::ALL.map(Export::name));
        // Wake followers of the log, so that they restart from line 0.
        self.grown.send_replace(());
    }

    /// Returns up to `limit` lines, starting at number `from`. Empty if the module has not run.
    pub fn lines(&self, module: &str, from: u64, limit: usize) -> Page {
        let records = self.records.lock();
        let Some(record) = records.get(module) else {
            // If the name is reused, line numbers restart at 0.
            return Page { lines: Vec::new(), next: 0, dropped: 0 };
        };
        let begin = from.max(record.first);
        let skipped = usize::try_from(begin - record.first).unwrap_or(usize::MAX);
        let lines: Vec<Line> = record.lines.iter().skip(skipped).take(limit).cloned().collect();
        Page { next: begin + lines.len() as u64, dropped: begin - from, lines }
    }

    /// Signals whenever any module logs new lines.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.grown.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module::log::Level;

    /// Records a call at `index` that logs this many lines.
    fn run(telemetry: &Telemetry, module: &str, index: u64, count: usize) {
        let (failed, time) = (index.is_multiple_of(2), Duration::from_micros(7));
        let started = Instant::now();
        telemetry.record(
            module,
            Run { export: Export::Call, procedure: None, failed, fuel: 10, started, time },
        );
        let mut lines = Lines::default();
        (0..count).for_each(|line| lines.push(Level::Info, &format!("{index}.{line}")));
        telemetry.log(module, index, lines);
    }

    #[test]
    fn slow_reader_gets_the_dropped_count() {
        let telemetry = Telemetry::default();
        for index in 0..=MODULE_LOG_LINES as u64 {
            run(&telemetry, "m", index, 2);
        }
        let page = telemetry.lines("m", 1, 3);
        let texts: Vec<&str> = page.lines.iter().map(|line| line.text.as_str()).collect();
        let first = 2 * (MODULE_LOG_LINES as u64 + 1) - MODULE_LOG_LINES as u64;
        assert_eq!(texts, ["501.0", "501.1", "502.0"]);
        assert_eq!((page.dropped, page.next), (first - 1, first + 3));
        assert_eq!(telemetry.lines("m", page.next, 1).dropped, 0);
        let last = telemetry.tail("m", 1);
        assert_eq!(telemetry.lines("m", last, 9).lines.len(), 1);
        assert_eq!(telemetry.lines("m", last + 1, 9).lines, []);
        assert_eq!(telemetry.lines("unknown", 0, 9).next, 0);
    }

    #[test]
    fn runs_add_up() {
        let telemetry = Telemetry::default();
        (1..=4).for_each(|index| run(&telemetry, "m", index, 0));
        let time = Duration::from_micros(28);
        let usage = Usage { runs: 4, failures: 2, fuel: 40, time };
        assert_eq!(telemetry.usage(), [("m".to_owned(), Export::Call, usage)]);
    }

    #[test]
    fn names_of_procedures_are_bounded() {
        let mut record = Record::default();
        record.count("typo", Answer::Unknown);
        record.count("push", Answer::Rejected);
        (0..100).for_each(|number| record.count(&number.to_string(), Answer::Accepted));
        record.count("push", Answer::Accepted);
        let counts = record.procedures.iter().map(|it| (&*it.procedure, it.calls, it.rejected));
        assert_eq!(Vec::from_iter(counts.take(2)), [("other", 71, 1), ("push", 2, 1)]);
        assert_eq!(record.procedures.len(), MODULE_COUNTED_PROCEDURES);
    }

    #[test]
    fn forgotten_module_restarts_at_line_zero() {
        let telemetry = Telemetry::default();
        run(&telemetry, "back", 1, 3);
        assert_eq!(telemetry.modules(), ["back"]);
        telemetry.forget("back");
        assert_eq!((telemetry.modules().len(), telemetry.usage().len()), (0, 0));
        let next = telemetry.lines("back", 3, 9).next;
        run(&telemetry, "back", 2, 1);
        assert_eq!(telemetry.lines("back", next, 9).lines.len(), 1);
    }

    #[test]
    fn subscribers_wake_only_for_new_lines() {
        let telemetry = Telemetry::default();
        let mut grown = telemetry.subscribe();
        run(&telemetry, "m", 1, 0);
        assert!(!grown.has_changed().unwrap());
        run(&telemetry, "m", 2, 1);
        assert!(grown.has_changed().unwrap());
        grown.mark_unchanged();
        assert!(!grown.has_changed().unwrap());
    }
}
