//! The data that the Load service needs in addition to the API's own request counts.

use instar_node::LoadRequests;
use instar_node::scheduler::Slot;
use instar_storage::{AppliedState, StorageError, View};
use proto::instar::peer::{LoadRequest, LoadResponse};
use proto::instar::v1::ArchiveStatus;

use crate::backend::{LoadBackend, RequestError};
use crate::node_backend::worker::NodeBackend;

impl LoadBackend for NodeBackend {
    fn applied_state(&self) -> AppliedState {
        self.shared.views.latest().applied_state().clone()
    }

    fn archive_status(&self) -> Option<ArchiveStatus> {
        self.shared.archive.as_ref().map(|progress| progress.status())
    }

    async fn read_view<T: Send + 'static>(
        &self,
        slot: Slot,
        work: impl FnOnce(&View) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.check_service()?;
        let views = self.shared.views.clone();
        let read = self.scan_pool.run_charged(slot, move |_| work(&views.latest())).await?;
        read.map_err(|error| self.shared.storage_error(&error))
    }

    async fn peer_load(&self, id: u64, request: LoadRequest) -> Result<LoadResponse, String> {
        let response = self.shared.node.raft.peer_load(id, request).await;
        response.map_err(|error| format!("it does not respond: {error}"))
    }

    fn load_requests(&self) -> Option<LoadRequests> {
        self.shared.node.load_requests()
    }
}
