//! Raft's handles, with the reply type that the apply thread produces.

use crate::raft::handle::{Shard, Shards};
use crate::runtime::Outcome;

/// One thread's handle for proposals and linearizable reads.
pub type Handle = Shard<Outcome>;
/// The handles of all threads.
pub type Handles = Shards<Outcome>;
