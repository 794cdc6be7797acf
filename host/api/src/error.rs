//! The errors of a request, as the backend and `admin` report them.

use instar_node::scheduler::Refused;
use instar_raft::ChangeRejected;
use instar_runtime::Rejection;

/// Why a request failed. Texts and codes match etcd (api/v3rpc/rpctypes/error.go).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The state machine rejected the request.
    #[error("{}", .0.message)]
    Rejected(Rejection),
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader changed before the outcome was known.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// The request waited for a leader or for its turn, and is in no log and never will be. etcd's
    /// clients treat this like a timeout of one attempt, and retry for as long as their callers wait.
    #[error("context deadline exceeded")]
    NotProposed,
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutAppliedIndex,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// This member's state has diverged from its peers'.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error(transparent)]
    Membership(#[from] ChangeRejected),
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    #[error("etcdserver: request timed out, leader transfer took too long")]
    TimeoutLeaderTransfer,
    /// A failure that a retry would only repeat.
    #[error("instar: {0}")]
    Internal(String),
    /// The request is valid, but this member cannot serve it now. Clients retry without a limit, so this
    /// is only for what time or another member cures.
    #[error("instar: this member cannot serve the request: {0}")]
    Unavailable(String),
}

impl RequestError {
    /// The code is one that etcd's clients do not retry.
    pub(crate) fn read_too_large(cause: &str) -> Self {
        let message = format!("instar: {cause}; set a limit and read in pages, or use RangeStream");
        Self::Rejected(Rejection { code: instar_apply::command::RESOURCE_EXHAUSTED, message })
    }
}

impl From<Refused> for RequestError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::QueueFull => Self::TooManyRequests,
            Refused::TimedOut => Self::NotProposed,
            Refused::TooLarge { largest_bytes } => Self::read_too_large(&format!(
                "the response would exceed {} MiB, the most that this member's memory allows",
                largest_bytes >> 20
            )),
            Refused::NoMemory => Self::read_too_large(
                "other large responses take this member's memory; try again later",
            ),
        }
    }
}
