//! The multi-version key-value store (etcd's server/storage/mvcc and server/etcdserver/txn).
//!
//! - Storage format: `revision`, `key_value`, `state`, `index`, `attachments`, `counters`, `usage`, `skips`.
//! - Reads: `listing`, `range`, `bookmark`, `range_stream`, `deferred`, `watch`.
//! - Writes: `write`, `txn`, `compaction`, `compaction_hash`.

pub mod attachments;
pub mod bookmark;
pub mod compaction;
pub mod compaction_hash;
pub mod counters;
pub mod deferred;
pub mod holders;
pub mod index;
pub mod key_value;
pub mod listing;
pub mod range;
pub mod range_stream;
pub mod revision;
pub mod skips;
pub mod state;
pub mod txn;
pub mod usage;
pub mod watch;
pub mod write;
pub mod write_cost;
