//! Errors of the log store. openraft receives them as I/O errors, and stops the member.

use std::io;

use thiserror::Error;

use crate::types::{DecodeError, LogId};

/// A read that failed, or a write that was rejected because it would damage the log.
#[derive(Debug, Error)]
pub enum LogError {
    #[error("entry {0} is missing from the raft log")]
    Missing(u64),
    #[error("cannot decode entry {index} of the raft log: {error}")]
    Decode { index: u64, error: DecodeError },
    #[error("refusing to append entry {entry} to the raft log after the newer entry {last}")]
    TermRegression { entry: LogId, last: LogId },
    #[error(
        "refusing to append entry {index} to the raft log after entry {last}; if this member was \
         restored from a backup, restore all members from it"
    )]
    NotContiguous { index: u64, last: u64 },
    #[error("refusing to lower the commit index from {committed} to {index}")]
    CommitRegression { index: u64, committed: u64 },
    #[error("refusing to truncate the raft log from {from}: entry {committed} is committed")]
    TruncatesCommitted { from: u64, committed: u64 },
    #[error(
        "refusing to purge the raft log through {through}: the state on disk ends at {durable}"
    )]
    PurgesUnpersisted { through: u64, durable: u64 },
    #[error("the log writer has stopped")]
    WriterStopped,
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match error {
            LogError::WriterStopped => io::ErrorKind::BrokenPipe,
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}
