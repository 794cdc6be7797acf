//! The write path from the client handles into the log.
//!
//! [`proposer`] appends proposals or forwards them to the leader, [`batcher`] groups them, and
//! [`retry_queue`] holds them while there is no leader.

pub(crate) mod batcher;
mod log_space;
pub(crate) mod proposer;
pub(crate) mod retry_queue;
