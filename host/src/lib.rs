//! The Instar server.
//!
//! ```text
//! server > api > load > scheduler | watch | lease > node > apply > raft | runtime > metrics, panics
//!        > instar-storage | instar-net > instar-env | instar-config
//! ```
//!
//! A layer may use only the layers to its right. Layers separated by `|` do not use each other.

pub mod api;
pub mod apply;
pub mod lease;
pub mod load;
pub mod metrics;
pub mod node;
pub mod panics;
pub mod raft;
pub mod runtime;
pub mod scheduler;
pub mod server;
pub mod watch;
