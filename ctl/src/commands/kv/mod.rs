//! Key-value commands.

pub mod compaction;
pub mod definitions;
pub mod delete;
pub mod get;
pub mod make_mirror;
pub mod put;
pub mod txn;
pub mod watch;
