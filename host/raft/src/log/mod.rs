//! The Raft log as openraft uses it, on top of the log file in `instar-storage`.
//!
//! [`store`] implements openraft's storage traits and caches the log's tail, and [`writer`] writes
//! to disk with group commit. [`recovery`] and [`force_new_cluster`] run before Raft starts.

pub mod begin;
pub(crate) mod commit_file;
mod error;
pub(crate) mod flush_callbacks;
pub(crate) mod force_new_cluster;
pub(crate) mod lost_entries;
pub(crate) mod recovery;
pub(crate) mod sizes;
pub mod store;
pub mod sync_scheduler;
pub(crate) mod writer;
