//! The operator's requests: membership, leadership and maintenance.

use std::time::Instant;

use instar_apply::revision_times::Run;
use instar_env::thread::spawn_blocking;
use instar_metrics::metrics;
use instar_node::StatusRequests;
use instar_node::backup::{Backup, SnapshotError};
use instar_node::defragment::DefragmentError;
use instar_node::scheduler::Slot;
use instar_raft::{ChangeError, MembershipChange};
use proto::instar::v1::{ArchiveBaseResponse, RevisionTime, RoundTrips};

use crate::admin::support::{FAILED_PRECONDITION, reject, unavailable};
use crate::backend::{
    BackupStream, ClusterBackend, MaintenanceBackend, MemberRecord, PeerStatus, RequestError,
};
use crate::node_backend::worker::NodeBackend;

impl ClusterBackend for NodeBackend {
    async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<Vec<MemberRecord>, RequestError> {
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
            Ok((status, serving)) => PeerStatus::Reported(Box::new(status), serving),
            Err(error) => PeerStatus::Unreachable(error.to_string()),
        }
    }

    async fn round_trips(&self, id: u64, with_large_probe: bool) -> Option<RoundTrips> {
        self.shared.node.raft.round_trips(id, with_large_probe).await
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
    async fn record_backup(&self) {
        let last_backup = self.shared.last_backup.clone();
        if let Err(error) = spawn_blocking(move || last_backup.record()).await {
            tracing::warn!(%error, "cannot record the time of the last backup");
        }
    }

    async fn defragment(&self) -> Result<(), RequestError> {
        self.shared.node.defragment().await.map_err(|error| match error {
            DefragmentError::Stopping => RequestError::Stopped,
            other => RequestError::Internal(format!("cannot defragment: {other}")),
        })
    }

    async fn snapshot(&self, mut slot: Slot) -> Result<BackupStream, RequestError> {
        self.check_service()?;
        let (view, first_machine) = (self.shared.views.latest(), self.shared.machines.first());
        let measured = spawn_blocking(move || {
            let timer = metrics().maintenance.snapshot_seconds.start_timer();
            let started = Instant::now();
            let measured = Backup::measure(view, first_machine);
            // The second pass is about as much work, but its time depends on the client.
            slot.charge(2 * started.elapsed(), 0);
            (measured, (slot, timer))
        });
        match measured.await.map_err(|_| RequestError::Stopped)? {
            (Ok(backup), held) => backup.stream(held).map_err(unavailable),
            (Err(SnapshotError::Storage(error)), _) => Err(self.shared.storage_error(&error)),
            (Err(error), _) => Err(RequestError::Internal(error.to_string())),
        }
    }
}
