//! Resource usage and recent log lines of the modules on this member, since it started.
//!
//! - The data is local and not replicated. It differs between members and is lost on restart.
//! - Running a module never waits for a reader. A slow reader loses the oldest lines, and
//!   receives their count.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use instar_config::limits::MODULE_LOG_LINES;
use tokio::sync::watch;

use crate::metrics::metrics;

/// The module export that was called.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Export {
    Call,
    Admit,
    React,
}

impl Export {
    /// The name in the WIT interface.
    pub fn name(self) -> &'static str {
        match self {
            Export::Call => "call",
            Export::Admit => "admit",
            Export::React => "react",
        }
    }
}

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

/// One call of an export.
pub(crate) struct Run {
    pub export: Export,
    pub index: u64,
    pub failed: bool,
    pub fuel: u64,
    pub time: Duration,
    pub lines: Vec<(&'static str, String)>,
}

#[derive(Default)]
struct Record {
    usage: BTreeMap<Export, Usage>,
    lines: VecDeque<Line>,
    /// The number of the oldest retained line.
    first: u64,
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
    pub(crate) fn record(&self, module: &str, run: Run) {
        let counters = &metrics().modules;
        let labels = [module, run.export.name()];
        counters.runs.with_label_values(&labels).inc();
        counters.failures.with_label_values(&labels).inc_by(run.failed.into());
        counters.fuel.with_label_values(&labels).inc_by(run.fuel);
        counters.seconds.with_label_values(&labels).inc_by(run.time.as_secs_f64());
        let has_grown = !run.lines.is_empty();
        {
            let mut records = self.lock();
            if !records.contains_key(module) {
                records.insert(module.to_owned(), Record::default());
            }
            if let Some(record) = records.get_mut(module) {
                record.add(run);
            }
        }
        if has_grown {
            self.grown.send_replace(());
        }
    }

    /// The usage of each export of each module.
    pub fn usage(&self) -> Vec<(String, Export, Usage)> {
        let records = self.lock();
        let of = |(name, record): (&String, &Record)| {
            let name = name.clone();
            let usage = record.usage.clone();
            usage.into_iter().map(move |(export, usage)| (name.clone(), export, usage))
        };
        records.iter().flat_map(of).collect()
    }

    /// The line number from which to read a module's last `lines` lines.
    pub fn tail(&self, module: &str, lines: u64) -> u64 {
        let records = self.lock();
        records
            .get(module)
            .map_or(0, |record| record.first + (record.lines.len() as u64).saturating_sub(lines))
    }

    /// The modules that have run.
    pub fn modules(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// Forgets a removed module, whose name may be reused.
    pub fn forget(&self, module: &str) {
        self.lock().remove(module);
        let counters = &metrics().modules;
        for export in [Export::Call, Export::Admit, Export::React] {
            // Removal fails if the export never ran.
            let labels = [module, export.name()];
            drop(counters.runs.remove_label_values(&labels));
            drop(counters.failures.remove_label_values(&labels));
            drop(counters.fuel.remove_label_values(&labels));
            drop(counters.seconds.remove_label_values(&labels));
        }
        // Wake followers of the log, so that they restart from line 0.
        self.grown.send_replace(());
    }

    /// Returns up to `limit` lines, starting at number `from`. Empty if the module has not run.
    pub fn lines(&self, module: &str, from: u64, limit: usize) -> Page {
        let records = self.lock();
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

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Record {
    fn add(&mut self, run: Run) {
        let usage = self.usage.entry(run.export).or_default();
        usage.runs += 1;
        usage.failures += u64::from(run.failed);
        usage.fuel += run.fuel;
        usage.time += run.time;
        for (level, text) in run.lines {
            if self.lines.len() == MODULE_LOG_LINES {
                self.lines.pop_front();
                self.first += 1;
            }
            self.lines.push_back(Line { level, text, index: run.index });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(index: u64, lines: usize) -> Run {
        let lines = (0..lines).map(|line| ("info", format!("{index}.{line}"))).collect();
        let time = Duration::from_micros(7);
        Run { export: Export::Call, index, failed: index.is_multiple_of(2), fuel: 10, time, lines }
    }

    #[test]
    fn slow_reader_gets_the_dropped_count() {
        let telemetry = Telemetry::default();
        for index in 0..=MODULE_LOG_LINES as u64 {
            telemetry.record("m", run(index, 2));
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
        (1..=4).for_each(|index| telemetry.record("m", run(index, 0)));
        let time = Duration::from_micros(28);
        let usage = Usage { runs: 4, failures: 2, fuel: 40, time };
        assert_eq!(telemetry.usage(), [("m".to_owned(), Export::Call, usage)]);
    }

    #[test]
    fn forgotten_module_restarts_at_line_zero() {
        let telemetry = Telemetry::default();
        telemetry.record("back", run(1, 3));
        assert_eq!(telemetry.modules(), ["back"]);
        telemetry.forget("back");
        assert_eq!((telemetry.modules().len(), telemetry.usage().len()), (0, 0));
        let next = telemetry.lines("back", 3, 9).next;
        telemetry.record("back", run(2, 1));
        assert_eq!(telemetry.lines("back", next, 9).lines.len(), 1);
    }

    #[test]
    fn subscribers_wake_only_for_new_lines() {
        let telemetry = Telemetry::default();
        let mut grown = telemetry.subscribe();
        telemetry.record("m", run(1, 0));
        assert!(!grown.has_changed().unwrap());
        telemetry.record("m", run(2, 1));
        assert!(grown.has_changed().unwrap());
        grown.mark_unchanged();
        assert!(!grown.has_changed().unwrap());
    }
}
