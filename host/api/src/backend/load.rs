//! The data that the Load service needs in addition to the API's own request counts.

use instar_node::LoadRequests;
use instar_node::scheduler::Slot;
use instar_storage::{AppliedState, StorageError, View};
use proto::instar::peer::{LoadRequest, LoadResponse};
use proto::instar::v1::ArchiveStatus;

use super::kv::BrowseBackend;
use super::member::StatusBackend;
use super::watch::WatchBackend;
use crate::error::RequestError;

pub trait LoadBackend: BrowseBackend + StatusBackend + WatchBackend {
    fn applied_state(&self) -> AppliedState;

    /// `None` if this member has no archive.
    fn archive_status(&self) -> Option<ArchiveStatus>;

    /// Runs `work` on the latest view, on the low-priority thread of scans.
    fn read_view<T: Send + 'static>(
        &self,
        slot: Slot,
        work: impl FnOnce(&View) -> Result<T, StorageError> + Send + 'static,
    ) -> impl Future<Output = Result<T, RequestError>> + Send;

    /// Asks another member for its load, with a timeout. The error is for the operator.
    fn peer_load(
        &self,
        id: u64,
        request: LoadRequest,
    ) -> impl Future<Output = Result<LoadResponse, String>> + Send;

    /// The requests of other members for this one's load. Only one backend returns them, once.
    fn load_requests(&self) -> Option<LoadRequests>;
}
