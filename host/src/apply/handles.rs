//! Raft's handles, with the reply type that the apply thread produces.

use crate::raft::handle::{RaftHandle, RaftHandles};
use crate::runtime::Outcome;

/// One thread's handle for proposals and linearizable reads.
pub type Handle = RaftHandle<Outcome>;
/// The handles of all threads.
pub type Handles = RaftHandles<Outcome>;
