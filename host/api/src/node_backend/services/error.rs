//! Converts the errors of Raft into those of a request.

use instar_raft::OutOfService;
use instar_raft::error::{MoveLeaderError, ProposeError};

use crate::backend::RequestError;

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::TooManyRequests => Self::TooManyRequests,
            ProposeError::NotProposed => Self::NotProposed,
            ProposeError::TimedOut => Self::Timeout,
            ProposeError::LeaderLost | ProposeError::TermOver => Self::TimeoutLeaderFailed,
            ProposeError::ConnectionLost => Self::TimeoutConnectionLost,
            ProposeError::NotFollowing(reason) => Self::Unavailable(reason.to_string()),
            ProposeError::Stopped => Self::Stopped,
            ProposeError::OutOfService(why) => why.into(),
        }
    }
}

impl From<MoveLeaderError> for RequestError {
    fn from(error: MoveLeaderError) -> Self {
        match error {
            MoveLeaderError::NoLeader => Self::NoLeader,
            MoveLeaderError::NotForwarded(_) => Self::Unavailable(error.to_string()),
            MoveLeaderError::NotLeader => Self::NotLeader,
            MoveLeaderError::BadTransferee => Self::BadLeaderTransferee,
            MoveLeaderError::TimedOut => Self::TimeoutLeaderTransfer,
        }
    }
}

impl From<OutOfService> for RequestError {
    fn from(why: OutOfService) -> Self {
        match why {
            OutOfService::Corrupt => Self::Corrupt,
            OutOfService::Damaged(_) | OutOfService::Stalled(_) | OutOfService::CatchingUp => {
                Self::Unavailable(why.to_string())
            }
        }
    }
}
