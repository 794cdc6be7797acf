//! The operator's requests: membership, leadership and maintenance.

use instar_node::StatusRequests;
pub use instar_node::backup::BackupStream;
use instar_node::scheduler::Slot;
use instar_raft::MembershipChange;
use proto::etcdserverpb::StatusResponse;
use proto::instar::v1::{ArchiveBaseResponse, RevisionTime, RoundTrips, ServingState};

use super::identity::IdentityBackend;
use super::member::{MemberRecord, StatusBackend};
use crate::error::RequestError;

/// For etcd's Cluster service, and for Instar's.
pub trait ClusterBackend: StatusBackend + IdentityBackend {
    /// Changes the membership and returns the resulting members.
    fn change_membership(
        &self,
        change: MembershipChange,
    ) -> impl Future<Output = Result<Vec<MemberRecord>, RequestError>> + Send;

    /// Transfers leadership to another member. Only the leader can.
    fn move_leader(&self, to: u64) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Like `move_leader`, but a follower forwards the request to the leader.
    fn transfer_leader(&self, to: u64) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Asks another member for its status, with a short timeout.
    fn peer_status(&self, id: u64) -> impl Future<Output = PeerStatus> + Send;

    /// Makes a member measure its round trips to the others. `None` if it does not.
    fn round_trips(
        &self,
        id: u64,
        with_large_probe: bool,
    ) -> impl Future<Output = Option<RoundTrips>> + Send;

    /// Uploads this member's state to the archive, as a base.
    fn archive_base(
        &self,
    ) -> impl Future<Output = Result<ArchiveBaseResponse, RequestError>> + Send;

    /// When revisions were made, as far as this member knows.
    fn revision_times(&self) -> Vec<RevisionTime>;

    /// The requests of other members for this one's status. Only one backend returns them, once.
    fn status_requests(&self) -> Option<StatusRequests>;
}

/// For the Maintenance service.
pub trait MaintenanceBackend: StatusBackend + IdentityBackend {
    /// Returns unused database space to the file system.
    fn defragment(&self) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Starts to write this member's state in etcd's database format.
    fn snapshot(
        &self,
        slot: Slot,
    ) -> impl Future<Output = Result<BackupStream, RequestError>> + Send;

    /// Notes that a client has received a whole backup.
    fn record_backup(&self) -> impl Future<Output = ()> + Send;
}

/// The outcome of asking another member for its status.
#[derive(Debug, Clone, PartialEq)]
pub enum PeerStatus {
    Reported(Box<StatusResponse>, ServingState),
    /// With the reason.
    Unreachable(String),
}
