//! Metrics of modules.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Counter, CounterVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use super::module_usage::SampledUsage;
use super::registrar::Registrar;

/// Module usage on this member, by name and export, and the modules' replicated status.
pub struct Modules {
    runs: IntCounterVec,
    failures: IntCounterVec,
    fuel: IntCounterVec,
    seconds: CounterVec,
    pub warnings: IntCounterVec,
    pub upload_disagreement: IntGauge,
    enabled: IntGaugeVec,
    consecutive_failures: IntGaugeVec,
    pub(super) usage: SampledUsage,
    /// The modules that have series in the two gauges.
    named: Mutex<BTreeSet<String>>,
}

/// The series of one export of one module. Looking them up costs as much as a short call.
pub struct ModuleCounters {
    runs: IntCounter,
    failures: IntCounter,
    fuel: IntCounter,
    seconds: Counter,
}

impl ModuleCounters {
    pub fn add(&self, has_failed: bool, fuel: u64, time: Duration) {
        self.runs.inc();
        self.failures.inc_by(has_failed.into());
        self.fuel.inc_by(fuel);
        self.seconds.inc_by(time.as_secs_f64());
    }
}

impl Modules {
    pub(super) fn new(to: &mut Registrar) -> Modules {
        let labels = &["module", "export"];
        Modules {
            runs: to.counters("instar_module_runs_total", "Number of module calls.", labels),
            failures: to.counters(
                "instar_module_failures_total",
                "Number of module calls that failed: traps, exhausted fuel and invalid results.",
                labels,
            ),
            fuel: to.counters("instar_module_fuel_total", "Fuel used by modules.", labels),
            seconds: to.float_counters(
                "instar_module_seconds_total",
                "Time spent running modules.",
                labels,
            ),
            warnings: to.counters(
                "instar_module_warnings_total",
                "Number of warnings about requests that were admitted nevertheless.",
                &["module"],
            ),
            upload_disagreement: to.gauge(
                "instar_upload_disagreement",
                "1 while some members accept uploads of machines and modules and others deny them.",
            ),
            enabled: to.gauges(
                "instar_module_enabled",
                "1 if the module is active, 0 if an operator or its failure policy disabled it.",
                &["module"],
            ),
            consecutive_failures: to.gauges(
                "instar_module_consecutive_failures",
                "Number of requests on which the module has failed since it last succeeded.",
                &["module"],
            ),
            usage: SampledUsage::new(to),
            named: Mutex::default(),
        }
    }

    pub fn counters(&self, module: &str, export: &str) -> ModuleCounters {
        let labels = [module, export];
        ModuleCounters {
            runs: self.runs.with_label_values(&labels),
            failures: self.failures.with_label_values(&labels),
            fuel: self.fuel.with_label_values(&labels),
            seconds: self.seconds.with_label_values(&labels),
        }
    }

    /// Removes a module's counters. Removal fails for a series that was never created.
    pub fn forget(&self, module: &str, exports: &[&str]) {
        for labels in exports.iter().map(|export| [module, export]) {
            drop(self.runs.remove_label_values(&labels));
            drop(self.failures.remove_label_values(&labels));
            drop(self.fuel.remove_label_values(&labels));
            drop(self.seconds.remove_label_values(&labels));
        }
        drop(self.warnings.remove_label_values(&[module]));
    }

    pub fn set_state(&self, module: &str, is_enabled: bool, consecutive_failures: u32) {
        let mut named = self.named.lock();
        named.insert(module.to_owned());
        self.enabled.with_label_values(&[module]).set(is_enabled.into());
        self.consecutive_failures.with_label_values(&[module]).set(consecutive_failures.into());
    }

    /// Removes the series of modules that no longer exist.
    pub fn retain_states(&self, exists: impl Fn(&str) -> bool) {
        let mut named = self.named.lock();
        for module in named.extract_if(.., |module| !exists(module)) {
            // `set_state` created both series.
            drop(self.enabled.remove_label_values(&[&module]));
            drop(self.consecutive_failures.remove_label_values(&[&module]));
        }
    }
}
