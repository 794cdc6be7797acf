//! The server's fixed limits, with their reasons. Configurable limits are flags.

mod api;
mod archive;
mod browse;
mod console;
mod lease;
mod load;
mod raft;
mod runtime;
mod scheduler;
mod server;
mod storage;
mod takeover;
mod watch;

pub use api::*;
pub use archive::*;
pub use browse::*;
pub use console::*;
pub use lease::*;
pub use load::*;
pub use raft::*;
pub use runtime::*;
pub use scheduler::*;
pub use server::*;
pub use storage::*;
pub use takeover::*;
pub use watch::*;

/// The part of a shared budget (`all`) that one client may use: half of what the other clients
/// leave free, so that some remains for new clients, but no less than `least`.
pub fn fair_share(all: usize, others: usize, least: usize) -> usize {
    (all.saturating_sub(others) / 2).max(least)
}
