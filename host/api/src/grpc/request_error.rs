//! The gRPC status of each error of the backend, as etcd reports it.

use instar_raft::ChangeRejected;

use super::status::{Code, Status};
use crate::backend::RequestError;

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Status {
        let code = match error {
            RequestError::Rejected(rejection) => {
                return Status { code: rejection.code, message: rejection.message };
            }
            RequestError::Internal(_) => Code::Internal,
            RequestError::NotProposed => Code::DeadlineExceeded,
            // etcd's server returns the client-side form of this error, which gRPC does not
            // recognise.
            RequestError::Corrupt => Code::DataLoss,
            RequestError::TooManyRequests
            | RequestError::Membership(ChangeRejected::NotEnoughStarted)
            | RequestError::TimeoutLeaderTransfer => Code::Unknown,
            RequestError::NotLeader | RequestError::BadLeaderTransferee => Code::FailedPrecondition,
            RequestError::Membership(ChangeRejected::MemberNotFound) => Code::NotFound,
            RequestError::Membership(ChangeRejected::Unhealthy) => Code::Unavailable,
            RequestError::Membership(_) => Code::FailedPrecondition,
            RequestError::NoLeader
            | RequestError::LeaderChanged
            | RequestError::Timeout
            | RequestError::TimeoutLeaderFailed
            | RequestError::TimeoutConnectionLost
            | RequestError::TimeoutAppliedIndex
            | RequestError::Stopped
            | RequestError::Unavailable(_) => Code::Unavailable,
        };
        Status::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_match_etcd() {
        for (error, code, message) in [
            (RequestError::NoLeader, 14, "etcdserver: no leader"),
            (RequestError::LeaderChanged, 14, "etcdserver: leader changed"),
            (RequestError::NotProposed, 4, "context deadline exceeded"),
            (RequestError::Timeout, 14, "etcdserver: request timed out"),
            (RequestError::TooManyRequests, 2, "etcdserver: too many requests"),
            (RequestError::Stopped, 14, "etcdserver: server stopped"),
            (RequestError::NotLeader, 9, "etcdserver: not leader"),
            (RequestError::BadLeaderTransferee, 9, "etcdserver: bad leader transferee"),
            (ChangeRejected::MemberNotFound.into(), 5, "etcdserver: member not found"),
            (ChangeRejected::Unhealthy.into(), 14, "etcdserver: unhealthy cluster"),
            (ChangeRejected::PeerUrlExists.into(), 9, "etcdserver: Peer URLs already exists"),
        ] {
            let status = Status::from(error);
            assert_eq!((status.code, status.message.as_str()), (code, message));
        }
    }
}
