//! The operator's requests: membership, leadership and maintenance.

use std::time::Duration;

use instar_env::thread::spawn_blocking;
use proto::instar::v1::{ArchiveBaseResponse, RevisionTime, RoundTrips};

use crate::api::backend::{
    ClusterBackend, MaintenanceBackend, MemberRecord, PeerStatus, RequestError, SnapshotFile,
};
use crate::apply::revision_times::Run;
use crate::backup;
use crate::metrics::metrics;
use crate::node::StatusRequests;
use crate::raft::{ChangeError, MembershipChange};
use crate::scheduler::Slot;
use crate::server::backend::admin::{FAILED_PRECONDITION, reject};
use crate::server::backend::node_backend::NodeBackend;
use crate::server::backend::upgrade;

impl ClusterBackend for NodeBackend {
    async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<Vec<MemberRecord>, RequestError> {
        if matches!(change, MembershipChange::AddReplica { .. }) {
            upgrade::require(&self.shared, |rules| rules.has_placement, "replicas")?;
        }
        match self.shared.node.raft.change_membership(change).await {
            Ok(members) => Ok(members),
            Err(ChangeError::Rejected(rejected)) => Err(rejected.into()),
            Err(ChangeError::Request(error)) => Err(error.into()),
        }
    }

    async fn move_leader(&self, to: u64) -> Result<(), RequestError> {
        Ok(self.shared.node.raft.move_leader(to).await?)
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), RequestError> {
        Ok(self.shared.node.raft.transfer_leader(to).await?)
    }

    async fn peer_status(&self, id: u64) -> PeerStatus {
        match self.shared.node.raft.peer_status(id).await {
            Ok(Some(status)) => PeerStatus::Reported(Box::new(status)),
            Ok(None) => PeerStatus::Unsupported,
            Err(error) => PeerStatus::Unreachable(error.to_string()),
        }
    }

    async fn round_trips(&self, id: u64) -> Option<RoundTrips> {
        self.shared.node.raft.round_trips(id).await
    }

    async fn archive_base(&self) -> Result<ArchiveBaseResponse, RequestError> {
        let Some(archive) = &self.shared.archive else {
            return Err(reject(FAILED_PRECONDITION, "this member has no --archive-url"));
        };
        let uploaded = archive.request_base().ok_or(RequestError::TooManyRequests)?;
        match uploaded.await.map_err(|_| RequestError::Stopped)? {
            Ok(base) => {
                let revision = base.end.revision.cast_signed();
                Ok(ArchiveBaseResponse { name: base.to_string(), revision })
            }
            Err(why) => Err(reject(FAILED_PRECONDITION, format!("no base was archived: {why}"))),
        }
    }

    fn revision_times(&self) -> Vec<RevisionTime> {
        let time = |Run { first, last, time_ms }| RevisionTime {
            first: first.cast_signed(),
            last: last.cast_signed(),
            time_ms,
        };
        self.shared.node.times.after(0).into_iter().map(time).collect()
    }

    fn status_requests(&self) -> Option<StatusRequests> {
        self.shared.node.status_requests()
    }
}

impl MaintenanceBackend for NodeBackend {
    async fn defragment(&self) -> Result<(), RequestError> {
        self.shared
            .node
            .defragment()
            .await
            .map_err(|error| RequestError::Unavailable(error.to_string()))
    }

    async fn snapshot(&self, mut slot: Slot) -> Result<SnapshotFile, RequestError> {
        self.check_service()?;
        let view = self.shared.views.latest();
        let directory = self.shared.snapshot_directory.clone();
        let first_machine = self.shared.machines.first();
        let written = spawn_blocking(move || {
            let timer = metrics().maintenance.snapshot_seconds.start_timer();
            let written = backup::write_backup(&view, first_machine.as_deref(), &directory);
            slot.charge(Duration::from_secs_f64(timer.stop_and_record()), 0);
            written
        });
        let written = written.await.map_err(|_| RequestError::Stopped)?;
        written.map_err(|error| RequestError::Unavailable(error.to_string()))
    }
}
