//! The metrics of the continuous archive. All are 0 on a member without one.

use prometheus::{IntCounter, IntGauge};

use super::registrar::Registrar;

pub struct Archive {
    pub lag_seconds: IntGauge,
    pub restorable_revision: IntGauge,
    pub failing: IntGauge,
    pub uploaded_bytes: IntCounter,
    pub failures: IntCounter,
    pub gaps: IntCounter,
}

impl Archive {
    pub(super) fn new(to: &mut Registrar) -> Archive {
        Archive {
            lag_seconds: to.gauge(
                "instar_archive_lag_seconds",
                "Age of the oldest applied entry that the archive cannot restore yet, as far as \
                 this member knows.",
            ),
            restorable_revision: to.gauge(
                "instar_archive_restorable_revision",
                "The last revision that the archive can restore, as far as this member knows.",
            ),
            failing: to.gauge(
                "instar_archive_failing",
                "1 while the last attempt to archive the log, to take a base or to expire objects \
                 has failed.",
            ),
            uploaded_bytes: to.counter(
                "instar_archive_uploaded_bytes_total",
                "Size of the objects that this member has added to the archive.",
            ),
            failures: to.counter(
                "instar_archive_failures_total",
                "Attempts to read or write the archive that failed.",
            ),
            gaps: to.counter(
                "instar_archive_gaps_total",
                "Times that this member could not continue the archived log or found a hole in it, \
                 and started from a new base.",
            ),
        }
    }
}
