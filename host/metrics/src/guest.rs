//! Metrics of the state machine's execution time, fuel and failures.

use prometheus::{Histogram, HistogramTimer, HistogramVec, IntCounter};

use super::registrar::Registrar;
use super::{Buckets, DOUBLING_FROM_100_US, metrics};

/// One in this many calls is timed, because reading the clock twice adds 5 % to a short call of 1
/// µs. The number is odd because `admit` and `query` alternate.
const CALLS_PER_MEASURED: u32 = 17;
const QUADRUPLING_FROM_1_US: Buckets = (0.000_001, 4.0, 14);

pub struct Guest {
    pub apply_seconds: Histogram,
    query_seconds: HistogramVec,
    pub fuel: IntCounter,
    pub failures: IntCounter,
    pub maintenance_failures: IntCounter,
}

impl Guest {
    pub(super) fn new(to: &mut Registrar) -> Guest {
        let measured = format!(
            "Time for the state machine to admit a request or run a query, sampled from one call \
             in {CALLS_PER_MEASURED}."
        );
        Guest {
            apply_seconds: to.histogram(
                "instar_guest_apply_duration_seconds",
                "Time for the state machine to apply one batch of entries.",
                DOUBLING_FROM_100_US,
            ),
            query_seconds: to.histograms(
                "instar_guest_query_duration_seconds",
                &measured,
                QUADRUPLING_FROM_1_US,
                &["call"],
            ),
            fuel: to.counter(
                "instar_guest_fuel_total",
                "Fuel (about one unit per instruction) used to apply entries.",
            ),
            failures: to.counter("instar_machine_failures_total", "Number of entries and reads that failed because the state machine trapped or exceeded a limit."),
            maintenance_failures: to.counter(
                "instar_machine_maintenance_failures_total",
                "Number of maintenance steps, such as those of a compaction, that the state machine \
                 failed on while this member led.",
            ),
        }
    }
}

/// Samples the duration of `admit` and `query` calls for one caller.
#[derive(Debug, Default)]
pub struct GuestClock {
    /// Calls since the last sample.
    calls: u32,
}

impl GuestClock {
    /// Starts a call. If it is sampled, the returned timer records its duration when dropped.
    pub fn start(&mut self, call: &str) -> Option<HistogramTimer> {
        self.calls += 1;
        if self.calls < CALLS_PER_MEASURED {
            return None;
        }
        self.calls = 0;
        Some(metrics().guest.query_seconds.with_label_values(&[call]).start_timer())
    }
}
