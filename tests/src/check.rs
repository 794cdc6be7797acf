//! Consistency checkers for the recordings of concurrent key-value clients.
//!
//! - `recording`: the recorded operations, and the store's keys at each revision.
//! - `witness`: takes revisions as the linearization order and verifies that this order explains
//!   every response. It is fast, and complete as long as responses carry revisions.
//! - `search`: searches small recordings for any valid order, without trusting revisions. It
//!   cross-checks `witness`.
//! - `watches`: checks the events that watchers received.
//! - `leases`: checks the observed lifetime of leases.

pub mod leases;
mod recording;
mod search;
mod watches;
mod witness;

#[cfg(test)]
mod simulated;
#[cfg(test)]
mod tests;

pub use recording::{
    Action, Condition, Effect, Operation, Outcome, Recording, Row, Rows, Timeline, Write,
};
pub use search::is_linearizable;
pub use watches::{GroundTruth, Observation, Session, WatchViolation, check_watch};
pub use witness::{Violation, check, check_among_other_writes};
