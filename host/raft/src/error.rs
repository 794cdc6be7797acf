//! The errors that consensus reports to its callers.

use std::io;

use instar_storage::StorageError;
use thiserror::Error;

use super::status::OutOfService;
use super::types::DecodeError;

/// Why a request got no response from the state machine.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Nothing was proposed. Retry later.
    #[error("too many requests in flight")]
    TooManyRequests,
    /// No log accepted the command before its deadline. It was not applied and never will be.
    #[error("the request could not be proposed in time")]
    NotProposed,
    /// The deadline passed. The command may still be applied.
    #[error("the request timed out")]
    TimedOut,
    /// The leader was lost after it accepted the command, which may or may not be applied.
    #[error("the leader was lost while the request was in flight")]
    LeaderLost,
    /// The connection to the leader broke. The command may or may not be applied.
    #[error("the connection to the leader was lost while the request was in flight")]
    ConnectionLost,
    /// The command was restricted to one term, and that term has ended or its leader could not
    /// accept the command immediately. It was not applied and never will be.
    #[error("the command's term has ended")]
    TermOver,
    /// This member is not applying entries. Other members may still apply the command.
    #[error(transparent)]
    OutOfService(#[from] OutOfService),
    /// Nothing was proposed. Another member may be able to serve the request.
    #[error("{0}")]
    NotFollowing(std::sync::Arc<str>),
    #[error("this member is stopping")]
    Stopped,
}

/// Why a member could not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("invalid raft configuration: {0}")]
    Configuration(#[from] Box<openraft::ConfigError>),
    #[error("cannot recover the raft log: {0}")]
    Log(#[from] StorageError),
    #[error("cannot decode a raft log record: {0}")]
    LogRecord(#[from] DecodeError),
    #[error("cannot decode the stored membership: {0}")]
    Membership(DecodeError),
    #[error("raft cannot start: {0}")]
    Raft(String),
    #[error(
        "the member has been permanently removed from the cluster and its data directory can no \
         longer be used; add a new member to the cluster, and start it with an empty data \
         directory"
    )]
    Removed,
    #[error("cannot start a thread or the peer listener: {0}")]
    System(#[from] io::Error),
}

/// Why a member stopped without being asked to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    Failed(String),
    /// A peer knows another data directory under its ID.
    Disowned,
    /// Its log lacks the entry with this index, which it has acknowledged.
    LostEntry(u64),
    /// It has committed entries that its leader lacks. That leader has committed up to this index.
    HasLostWrites {
        leader_committed: u64,
    },
    /// With `--auto-join`: the member was admitted, but has received no data, and no leader connects to it.
    NeverJoined,
    /// An operator removed it from the cluster.
    Removed,
    /// A peer was restarted with `--force-new-cluster`, which removed this member.
    RemovedByForce,
}

/// Why a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MoveLeaderError {
    #[error("there is no leader")]
    NoLeader,
    #[error("cannot forward the request to the leader ({0}): send it to the leader instead")]
    NotForwarded(String),
    #[error("this member is not the leader")]
    NotLeader,
    #[error("the transferee is not a voting member")]
    BadTransferee,
    #[error("the leadership transfer timed out")]
    TimedOut,
}
