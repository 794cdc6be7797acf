//! Metrics of modules.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use prometheus::{CounterVec, IntCounterVec, IntGauge, IntGaugeVec};

use super::registrar::Registrar;

/// What modules have cost here, by name and export, and their replicated state.
pub struct Modules {
    pub runs: IntCounterVec,
    pub failures: IntCounterVec,
    pub fuel: IntCounterVec,
    pub seconds: CounterVec,
    pub upload_disagreement: IntGauge,
    enabled: IntGaugeVec,
    consecutive_failures: IntGaugeVec,
    /// The modules that the two gauges have a series for.
    named: Mutex<BTreeSet<String>>,
}

impl Modules {
    pub(super) fn new(to: &mut Registrar) -> Modules {
        let labels = &["module", "export"];
        Modules {
            runs: to.counters("instar_module_runs_total", "How often modules were run.", labels),
            failures: to.counters(
                "instar_module_failures_total",
                "How often modules failed: traps, loops, and answers that are none.",
                labels,
            ),
            fuel: to.counters(
                "instar_module_fuel_total",
                "The fuel that modules have used.",
                labels,
            ),
            seconds: to.float_counters(
                "instar_module_seconds_total",
                "The time that modules have run for.",
                labels,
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
                "How many requests the module has failed on since it last succeeded.",
                &["module"],
            ),
            named: Mutex::default(),
        }
    }

    pub fn set_state(&self, module: &str, is_enabled: bool, consecutive_failures: u32) {
        let mut named = self.named.lock().unwrap_or_else(PoisonError::into_inner);
        named.insert(module.to_owned());
        self.enabled.with_label_values(&[module]).set(is_enabled.into());
        self.consecutive_failures.with_label_values(&[module]).set(consecutive_failures.into());
    }

    /// Removes the series of modules that no longer exist.
    pub fn retain_states(&self, exists: impl Fn(&str) -> bool) {
        let mut named = self.named.lock().unwrap_or_else(PoisonError::into_inner);
        for module in named.extract_if(.., |module| !exists(module)) {
            // `set_state` made both series.
            drop(self.enabled.remove_label_values(&[&module]));
            drop(self.consecutive_failures.remove_label_values(&[&module]));
        }
    }
}
