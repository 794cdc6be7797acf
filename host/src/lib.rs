//! The server `instar`.
//!
//! ```text
//! main > server > discovery > api > watch, lease > raft > runtime > storage > metrics > tls > panics
//!      > logging > dns > config, limits
//! ```
//!
//! A module may use what stands to its right, never what stands to its left.

pub mod api;
pub mod apply;
pub mod lease;
pub mod metrics;
pub mod node;
pub mod panics;
pub mod raft;
pub mod runtime;
pub mod server;
pub mod watch;
