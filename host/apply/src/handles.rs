//! Raft's handles, with the reply type that the apply thread produces.

use instar_raft::handle::{RaftHandle, RaftHandles};
use instar_runtime::Outcome;

/// One thread's handle for proposals and linearizable reads.
pub type Handle = RaftHandle<Outcome>;
/// The handles of all threads.
pub type Handles = RaftHandles<Outcome>;
