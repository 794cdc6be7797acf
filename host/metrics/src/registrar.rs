//! Creates and registers metrics, and collects their descriptions for docs/metrics.md.

use prometheus::core::Collector;
use prometheus::process_collector::ProcessCollector;
use prometheus::{
    CounterVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, exponential_buckets,
};

use super::Buckets;

/// A metric's description.
#[derive(Debug, Clone)]
#[cfg_attr(
    not(test),
    expect(dead_code, reason = "only the test that writes docs/metrics.md reads this")
)]
pub(super) struct Note {
    pub(super) name: String,
    pub(super) kind: &'static str,
    pub(super) labels: Vec<String>,
    pub(super) help: String,
}

/// Builds the registry. A test creates all metrics, so mistakes are caught there. A registration
/// error, such as a duplicate name, loses only that metric.
pub(super) struct Registrar {
    registry: Registry,
    notes: Vec<Note>,
}

impl Registrar {
    pub(super) fn new() -> Registrar {
        Registrar { registry: Registry::new(), notes: Vec::new() }
    }

    pub(super) fn finish(mut self) -> (Registry, Vec<Note>) {
        self.notes.sort_by(|left, right| left.name.cmp(&right.name));
        (self.registry, self.notes)
    }

    fn add<M: Collector + Clone + 'static>(&mut self, metric: M, kind: &'static str) -> M {
        for description in metric.desc() {
            self.notes.push(Note {
                name: description.fq_name.clone(),
                kind,
                labels: description.variable_labels.clone(),
                help: description.help.clone(),
            });
        }
        if let Err(error) = self.registry.register(Box::new(metric.clone())) {
            tracing::error!(%error, "cannot register a metric");
        }
        metric
    }

    pub(super) fn counter(&mut self, name: &str, help: &str) -> IntCounter {
        let made = IntCounter::new(name, help).unwrap_or_else(|_| invalid(name));
        self.add(made, "counter")
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str) -> IntGauge {
        let made = IntGauge::new(name, help).unwrap_or_else(|_| invalid(name));
        self.add(made, "gauge")
    }

    pub(super) fn counters(&mut self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        let made = IntCounterVec::new(Opts::new(name, help), labels);
        self.add(made.unwrap_or_else(|_| invalid(name)), "counter")
    }

    /// Counters with fractional values.
    pub(super) fn float_counters(&mut self, name: &str, help: &str, labels: &[&str]) -> CounterVec {
        let made = CounterVec::new(Opts::new(name, help), labels);
        self.add(made.unwrap_or_else(|_| invalid(name)), "counter")
    }

    pub(super) fn gauges(&mut self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        let made = IntGaugeVec::new(Opts::new(name, help), labels);
        self.add(made.unwrap_or_else(|_| invalid(name)), "gauge")
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, buckets: Buckets) -> Histogram {
        let made = Histogram::with_opts(options(name, help, buckets));
        self.add(made.unwrap_or_else(|_| invalid(name)), "histogram")
    }

    pub(super) fn histograms(
        &mut self,
        name: &str,
        help: &str,
        buckets: Buckets,
        labels: &[&str],
    ) -> HistogramVec {
        let made = HistogramVec::new(options(name, help, buckets), labels);
        self.add(made.unwrap_or_else(|_| invalid(name)), "histogram")
    }

    /// Uses the library's default buckets, which match those of the Go client.
    pub(super) fn histograms_of_default(
        &mut self,
        name: &str,
        help: &str,
        labels: &[&str],
    ) -> HistogramVec {
        let made = HistogramVec::new(HistogramOpts::new(name, help), labels);
        self.add(made.unwrap_or_else(|_| invalid(name)), "histogram")
    }

    /// Registers the process's memory, CPU and file descriptor metrics.
    pub(super) fn process(&mut self) {
        let process = ProcessCollector::for_self();
        for description in process.desc() {
            let name = description.fq_name.clone();
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let help = description.help.clone();
            self.notes.push(Note { name, kind, labels: Vec::new(), help });
        }
        if let Err(error) = self.registry.register(Box::new(process)) {
            tracing::error!(%error, "cannot register the process metrics");
        }
    }
}

fn options(name: &str, help: &str, (start, factor, count): Buckets) -> HistogramOpts {
    let buckets = exponential_buckets(start, factor, count).unwrap_or_default();
    HistogramOpts::new(name, help).buckets(buckets)
}

/// An invalid name or label is a bug, and fails every test.
fn invalid(name: &str) -> ! {
    unreachable!("invalid metric name or label in {name}")
}
