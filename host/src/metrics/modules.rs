//! Metrics of modules.

use prometheus::{CounterVec, IntCounterVec};

use super::registrar::Registrar;

/// What modules have cost here, by name and export.
pub struct Modules {
    pub runs: IntCounterVec,
    pub failures: IntCounterVec,
    pub fuel: IntCounterVec,
    pub seconds: CounterVec,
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
        }
    }
}
