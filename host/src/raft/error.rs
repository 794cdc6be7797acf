//! The errors that consensus reports to its callers.

use std::io;

use thiserror::Error;

use super::status::OutOfService;

/// Why a request got no answer of the machine.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Nothing was proposed; to be tried again later.
    #[error("too many requests are under way")]
    TooManyRequests,
    /// No log took the command in as long as somebody waited for it. It was not applied, and never will be.
    #[error("the request could not be proposed in time")]
    NotProposed,
    /// No answer in time. A command may still be applied.
    #[error("the request timed out")]
    TimedOut,
    /// The leader was lost after it took the command in. It may or may not be applied.
    #[error("the leader was lost with the request under way")]
    LeaderLost,
    /// The connection to the leader broke with the command under way. It may or may not be applied.
    #[error("the connection to the leader was lost with the request under way")]
    ConnectionLost,
    /// The command was meant for one term, and that is over, or its leader could not take the command in when it came.
    /// It was not applied, and never will be.
    #[error("the term of the command is over")]
    TermOver,
    /// This member applies nothing. A command may still be applied by the others.
    #[error(transparent)]
    OutOfService(#[from] OutOfService),
    /// Nothing was proposed; another member may serve the request.
    #[error("{0}")]
    DiskStalled(std::sync::Arc<String>),
    /// This member is stopping.
    #[error("this member is stopping")]
    Stopped,
}

/// Why a member could not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("raft cannot be set up: {0}")]
    Configuration(String),
    #[error("the raft log cannot be read: {0}")]
    Log(String),
    #[error("raft cannot start: {0}")]
    Raft(String),
    #[error(
        "the member has been permanently removed from the cluster; its data directory is of no use any more: start a \
         new member, with an empty one, after adding it to the cluster"
    )]
    Removed,
    #[error("a thread or the peer listener cannot be started: {0}")]
    System(#[from] io::Error),
}

/// Why a member has ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    Failed(String),
    /// From the cluster, by an operator.
    Removed,
}

/// Why the leadership was not moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MoveLeaderError {
    #[error("this member does not lead")]
    NotLeader,
    #[error("this is no member that could lead")]
    BadTransferee,
    #[error("the other member did not take over in time")]
    TimedOut,
}
