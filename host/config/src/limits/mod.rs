//! Every limit of the server that is not an operator's choice, with its unit and its reason.

mod api;
mod lease;
mod raft;
mod runtime;
mod server;
mod storage;
mod watch;

pub use api::*;
pub use lease::*;
pub use raft::*;
pub use runtime::*;
pub use server::*;
pub use storage::*;
pub use watch::*;

/// What one client may take of what all share: half of what the others leave, so that whoever comes later finds some;
/// `least` in any case.
pub fn fair_share(all: usize, others: usize, least: usize) -> usize {
    (all.saturating_sub(others) / 2).max(least)
}
