//! The state of this member.

use std::collections::BTreeMap;
use std::time::Duration;

use instar_metrics::{DiskGauges, MachineGauge, MachineStatus, metrics};
use instar_node::kv_requests;
use instar_raft::OutOfService;
use instar_raft::status::{ServiceStatus, Serving, WriteRoom};
use instar_storage::{disk_usage, lacks_checksums};
use proto::instar::v1::{ModuleUsage, ServingState};
use proto::{Alarm, AlarmKind};

use crate::admin::{machine_list, module_usage};
use crate::backend::{
    MemberBackend, MemberRecord, MetricsBackend, NodeStatus, RaftStatus, RequestError,
    StatusBackend,
};
use crate::node_backend::worker::NodeBackend;

/// The revision of a store that has never been written to, as in etcd.
const FIRST_REVISION: u64 = 1;

impl MemberBackend for NodeBackend {
    fn raft_status(&self) -> RaftStatus {
        let leader = self.shared.node.raft.leader_id();
        RaftStatus {
            raft_term: self.raft_term(),
            leader: leader.unwrap_or(0),
            is_transferring: leader.is_none() && self.shared.node.status.leader.is_expected(),
            // Read first: see `MembershipStatus::set_role`.
            is_replica: self.shared.node.status.members.is_replica(),
            is_learner: self.shared.node.raft.is_learner(),
        }
    }

    fn raft_term(&self) -> u64 {
        self.shared.node.status.leader.term()
    }

    fn revision(&self) -> u64 {
        self.shared.views.latest().applied_state().revision.max(FIRST_REVISION)
    }

    fn db_size_in_use_bytes(&self) -> u64 {
        self.shared.views.latest().size().in_use_bytes()
    }

    fn quota_bytes(&self) -> Option<u64> {
        self.shared.node.status.budget.quota_bytes()
    }

    fn reload_limits(&self) {
        self.shared.node.reload_limits();
    }

    fn write_room(&self) -> &WriteRoom {
        &self.shared.node.status.room
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        self.check_service()?;
        let confirmed = self.handle.read_index().await;
        if confirmed.is_err() {
            metrics().read_indexes_failed.inc();
        }
        Ok(confirmed?)
    }

    fn alarms(&self) -> Vec<Alarm> {
        let view = self.shared.views.latest();
        let query = kv_requests::list_alarms();
        let reply = self.with_reader(|reader| reader.query(&view, &query));
        let mut alarms = match reply.map_err(|error| self.shared.query_error(error)) {
            Ok(reply) => kv_requests::alarms(&reply.body),
            Err(error) => {
                tracing::warn!(error = %error, "cannot read the alarms");
                Vec::new()
            }
        };
        let own = self.shared.node.status.service.out_of_service().map(|why| Alarm {
            member_id: self.shared.node.member_id(),
            kind: match why {
                OutOfService::Corrupt => AlarmKind::Corrupt,
                OutOfService::Damaged(_) | OutOfService::Stalled(_) | OutOfService::CatchingUp => {
                    AlarmKind::Stalled
                }
            },
        });
        alarms.extend(own.filter(|own| !alarms.contains(own)));
        alarms
    }

    fn service_status(&self) -> &ServiceStatus {
        &self.shared.node.status.service
    }
}

impl StatusBackend for NodeBackend {
    fn backup_age(&self) -> Duration {
        let archive = self.shared.archive.as_ref().map(|progress| progress.status());
        let lag = archive.filter(|it| it.revision > 0).map(|it| Duration::from_millis(it.lag_ms));
        self.shared.last_backup.age().min(lag.unwrap_or(Duration::MAX))
    }

    fn status(&self) -> NodeStatus {
        let view = self.shared.views.latest();
        let Serving { state, reason, .. } = self.service_status().serving();
        let error = match state {
            ServingState::Corrupt => None,
            ServingState::DiskFull => reason.map(|reason| self.with_space_advice(&reason)),
            _ => reason.map(|reason| reason.to_string()),
        };
        NodeStatus {
            raft_status: self.raft_status(),
            serving: state,
            revision: self.revision(),
            raft_index: self.shared.node.status.indices.committed(),
            raft_applied_index: self.shared.node.status.indices.applied(),
            db_size_bytes: view.size().peak_bytes(),
            db_size_in_use_bytes: view.size().in_use_bytes(),
            state_file_bytes: view.size().file_bytes(),
            alarms: self.alarms(),
            awaited: self.shared.node.raft.awaited(),
            error,
        }
    }

    fn members(&self) -> Vec<MemberRecord> {
        self.shared.node.raft.members()
    }
}

impl MetricsBackend for NodeBackend {
    fn memory_limit_bytes(&self) -> Option<u64> {
        self.memory_limit_bytes
    }

    fn disk(&self) -> DiskGauges {
        let budget = &self.shared.node.status.budget;
        let figures = budget.measure();
        let used_bytes = disk_usage(&self.shared.files, budget).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot measure the files of the data directory");
            Vec::new()
        });
        let lacks_checksums = lacks_checksums(&self.shared.files).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the attributes of the log and the state");
            false
        });
        DiskGauges {
            free_bytes: figures.map(|it| it.free_bytes),
            reserve_bytes: figures.map_or(0, |it| it.reserve_bytes),
            room_bytes: figures.map_or(0, |it| it.room_bytes),
            refuses_writes: self.write_room().is_full(),
            lacks_reserve: !budget.holds_reserve(),
            lacks_checksums,
            used_bytes,
        }
    }

    fn machine_metrics(&self) -> Vec<MachineGauge> {
        let view = self.shared.views.latest();
        let figures = self.with_reader(|reader| reader.figures(&view));
        figures.map_err(|error| self.shared.query_error(error)).unwrap_or_else(|error| {
            tracing::warn!(error = %error, "cannot read the state machine's metrics");
            Vec::new()
        })
    }

    fn machine_status(&self) -> MachineStatus {
        match instar_apply::slots(&*self.shared.views.latest()) {
            Ok(slots) => machine_list::status(&slots),
            Err(error) => {
                tracing::warn!(%error, "cannot read the state machine's status");
                MachineStatus::default()
            }
        }
    }

    async fn module_usage(&self) -> BTreeMap<String, ModuleUsage> {
        self.shared.live_bytes.refresh(&self.shared.views);
        module_usage::usage(&self.shared).await.unwrap_or_else(|error| {
            tracing::warn!(error = %error, "cannot read the modules' usage");
            BTreeMap::new()
        })
    }

    fn waiting_queries(&self) -> u64 {
        (self.shared.scheduler.waiting_reads() + self.query_pool.waiting()) as u64
    }

    fn pending_proposals(&self) -> u64 {
        let handles = (0..).map_while(|number| self.shared.node.handle(number));
        handles.map(|handle| handle.pending() as u64).sum()
    }
}

impl NodeBackend {
    fn with_space_advice(&self, error: &str) -> String {
        if !matches!(self.shared.files.parent().map(instar_storage::has_set_aside), Some(Ok(true)))
        {
            return error.to_owned();
        }
        format!(
            "{error}. This member's earlier files are in member.set-aside in its data directory: \
             if the other members are healthy, delete member.set-aside to free space"
        )
    }
}
