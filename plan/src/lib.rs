//! Changes many keys by a *plan*: for each key, what is there now and what will be there.
//!
//! Undo, import, copy, revert and prune only produce a [`Plan`]. [`Plan::list`] prints it, [`check`] divides it into
//! transactions and tries those, and [`Checked::apply`] writes them.
//!
//! ```text
//! apply > check > parts, import > planner, file > plan > derived > read, spool > error > cluster
//! ```
//!
//! Invariants:
//! - A plan is complete before its first write, so a compaction during the writes does no harm.
//! - Each write is guarded by the `mod_revision` that the plan saw, if the user may read the key.
//! - A key that already is as wanted is not written, so the same job, planned again, finishes a plan that has stopped.
//! - A transaction that the server has rejected is never split.

mod apply;
mod check;
mod cluster;
mod derived;
mod error;
pub mod file;
mod import;
mod parts;
mod plan;
mod planner;
pub mod read;
mod spool;
#[cfg(test)]
mod tests;

pub use apply::Progress;
pub use check::{Checked, Division, check};
pub use cluster::{CallError, Cluster, Refusal, limits};
pub use derived::Reaction;
pub use error::Error;
pub use import::{Existing, Import, Renaming};
pub use plan::{Action, Item, Plan, Words};
pub use planner::{Planner, Restore};
pub use spool::{Spool, Storage};
