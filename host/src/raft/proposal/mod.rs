//! HEADER

pub(crate) mod batcher;
pub(crate) mod proposer;
pub(crate) mod retry_queue;
