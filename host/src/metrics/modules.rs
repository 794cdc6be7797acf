//! Metrics of modules.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use prometheus::{CounterVec, IntCounterVec, IntGauge, IntGaugeVec};

use super::registrar::Registrar;

/// Module usage on this member, by name and export, and the modules' replicated status.
pub struct Modules {
    pub runs: IntCounterVec,
    pub failures: IntCounterVec,
    pub fuel: IntCounterVec,
    pub seconds: CounterVec,
    pub upload_disagreement: IntGauge,
    enabled: IntGaugeVec,
    consecutive_failures: IntGaugeVec,
    /// The modules that have series in the two gauges.
    named: Mutex<BTreeSet<String>>,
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
            // `set_state` created both series.
            drop(self.enabled.remove_label_values(&[&module]));
            drop(self.consecutive_failures.remove_label_values(&[&module]));
        }
    }
}
