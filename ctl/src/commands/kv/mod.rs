//! HEADER

pub mod compaction;
pub mod delete;
pub mod get;
pub mod make_mirror;
pub mod put;
pub mod txn;
pub mod watch;
pub mod watching;
