//! The failures that are local to one member, as opposed to the replicated outcomes of entries.

use std::io;

use instar_runtime::{ApplyError, CallError, LocalFailure, StepError};
use instar_storage::StorageError;

/// Why this member could not apply an entry. This is not an outcome: other members may apply it.
#[derive(Debug, thiserror::Error)]
pub enum ApplyFailure {
    /// The member stalls and retries later.
    #[error("{0}")]
    CannotRun(String),
    /// The member must stop.
    #[error(transparent)]
    Fatal(#[from] io::Error),
}

impl From<StorageError> for ApplyFailure {
    fn from(error: StorageError) -> Self {
        ApplyFailure::Fatal(io::Error::other(error))
    }
}

impl From<LocalFailure> for ApplyFailure {
    fn from(failure: LocalFailure) -> Self {
        match failure {
            LocalFailure::Resources(_) => ApplyFailure::CannotRun(failure.to_string()),
            failure => ApplyFailure::Fatal(io::Error::other(failure)),
        }
    }
}

impl From<ApplyError> for ApplyFailure {
    fn from(error: ApplyError) -> Self {
        error.failure.into()
    }
}

impl From<StepError> for ApplyFailure {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Failed(CallError::Local(failure)) => failure.into(),
            // The machine itself failed. Another build of it may replace it.
            error => ApplyFailure::CannotRun(error.to_string()),
        }
    }
}

/// An entry or a snapshot does not continue the applied state.
#[derive(Debug, thiserror::Error)]
pub enum SequenceError {
    #[error("cannot apply entry {next}: the last applied entry is {applied}")]
    Gap { applied: u64, next: u64 },
    #[error("cannot replay entry {0}: it is no longer in the log")]
    Purged(u64),
    #[error("the snapshot at index {snapshot} is older than this member's applied index {applied}")]
    StaleSnapshot { snapshot: u64, applied: u64 },
}

impl From<SequenceError> for io::Error {
    fn from(error: SequenceError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}
