//! Why a peer rejects a member, and how that travels in a gRPC status.
//!
//! Invariant: the rejected member acts on the decoded [`Rejection`], never directly on the text of the
//! status.

use bytes::Bytes;
use tonic::{Code, Status};

/// Up to 0.4.0, two rejections differ from others with their code only in these parts of the message.
/// Such peers also look for them in this version's messages.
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
        match status.details() {
            [] => Self::of_earlier_release(status),
            details => Self::ALL.into_iter().find(|it| details == [*it as u8]),
        }
    }

    fn of_earlier_release(status: &Status) -> Option<Self> {
        let message = status.message();
        match status.code() {
            Code::NotFound => Some(Self::Removed),
            Code::DataLoss => Some(Self::LostData),
            Code::Aborted if message.ends_with(REMOVED_BY_FORCE_END) => Some(Self::RemovedByForce),
            Code::Aborted => Some(Self::OtherHistory),
            Code::PermissionDenied if message.starts_with(OTHER_CLUSTER_START) => {
                Some(Self::OtherCluster)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_this_and_earlier_releases_recognise_each_rejection() {
        for rejection in Rejection::ALL {
            let status = rejection.into_status("why");
            assert_eq!(Rejection::of(&status), Some(rejection));
            let without_details = Status::new(status.code(), status.message());
            assert_eq!(Rejection::of(&without_details), Some(rejection));
        }
        assert_eq!(Rejection::of(&Status::permission_denied("why")), None);
    }

    #[test]
    fn message_does_not_change_a_rejection() {
        let status = Rejection::OtherHistory.into_status(REMOVED_BY_FORCE_END);
        assert_eq!(Rejection::of(&status), Some(Rejection::OtherHistory));
    }
}
