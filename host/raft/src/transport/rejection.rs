//! Why a peer rejects a member, and how that travels in a gRPC status.
//!
//! Invariant: the rejected member acts on the decoded [`Rejection`], never directly on the text of the
//! status.

use bytes::Bytes;
use tonic::{Code, Status};

/// etcd's wording.
const OTHER_CLUSTER_START: &str = "cluster ID mismatch: ";
const REMOVED_BY_FORCE_END: &str = ", and has removed the former";

/// The numbers are part of the peer protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The sender's ID has been removed.
    Removed = 1,
    /// The sender's ID belongs to another data directory.
    LostData = 2,
    OtherCluster = 3,
    OtherHistory = 4,
    /// The peer has left the sender's history by `--force-new-cluster`, without the sender.
    RemovedByForce = 5,
}

impl Rejection {
    const ALL: [Self; 5] = [
        Self::Removed,
        Self::LostData,
        Self::OtherCluster,
        Self::OtherHistory,
        Self::RemovedByForce,
    ];

    /// `reason` is for the sender's operator.
    pub fn into_status(self, reason: &str) -> Status {
        let (code, message) = match self {
            Self::Removed => (Code::NotFound, reason.to_owned()),
            Self::LostData => (Code::DataLoss, reason.to_owned()),
            Self::OtherCluster => {
                (Code::PermissionDenied, format!("{OTHER_CLUSTER_START}{reason}"))
            }
            Self::OtherHistory => (Code::Aborted, reason.to_owned()),
            Self::RemovedByForce => (Code::Aborted, format!("{reason}{REMOVED_BY_FORCE_END}")),
        };
        Status::with_details(code, message, Bytes::from(vec![self as u8]))
    }

    /// `None` for any other failure.
    pub fn of(status: &Status) -> Option<Self> {
        Self::ALL.into_iter().find(|it| status.details() == [*it as u8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rejection_is_recognised() {
        for rejection in Rejection::ALL {
            let status = rejection.into_status("why");
            assert_eq!(Rejection::of(&status), Some(rejection));
        }
        assert_eq!(Rejection::of(&Status::not_found("why")), None);
    }

    #[test]
    fn message_does_not_change_a_rejection() {
        let status = Rejection::OtherHistory.into_status(REMOVED_BY_FORCE_END);
        assert_eq!(Rejection::of(&status), Some(Rejection::OtherHistory));
    }
}
