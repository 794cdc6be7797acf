//! The fixed limits that only this crate uses, with their reasons.

use std::time::Duration;

// Limits of client connections and requests.

/// Distinct client versions in the metrics, per worker thread. Further versions share one label.
pub const CLIENT_VERSIONS: usize = 16;
/// The length of a client version label.
pub const CLIENT_VERSION_BYTES: usize = 32;

// Limits of the load accounting and the request log.

/// The periods of work that a timeline remembers. They cover at least five seconds.
pub const TIMELINE_PERIODS: usize = 2_048;
/// Shorter periods of work are merged, up to this length.
pub const TIMELINE_STEP: Duration = Duration::from_millis(5);
