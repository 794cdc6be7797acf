//! The Instar server.
//!
//! ```text
//! server | module_test | machine_test > takeover | archive > api > load
//!     > scheduler | watch | lease > node | backup | startup > apply > raft | runtime
//!     > metrics | memory | panics > instar-storage | instar-net > instar-env | instar-config
//! ```
//!
//! A layer may use only the layers to its right. Layers separated by `|` do not use each other.

pub mod api;
pub mod apply;
pub mod archive;
pub mod backup;
pub mod lease;
pub mod load;
pub mod machine_test;
pub mod memory;
pub mod metrics;
pub mod module_test;
pub mod node;
pub mod panics;
pub mod raft;
pub mod runtime;
pub mod scheduler;
pub mod server;
pub mod startup;
pub mod takeover;
pub mod watch;
