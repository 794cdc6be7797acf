//! The state of this member.

use std::collections::BTreeMap;

use instar_metrics::{DiskGauges, MachineGauge, MachineStatus};
pub use instar_raft::MemberRecord;
use instar_raft::status::{ServiceStatus, WriteRoom};
use proto::Alarm;
use proto::instar::v1::{ModuleUsage, ServingState};

use crate::error::RequestError;

/// What every service needs: response headers, the checks of a call, and linearizable reads.
pub trait MemberBackend: Send + Sync + 'static {
    /// This member's term, leader and role. Called for every call, so it must be cheap.
    fn raft_status(&self) -> RaftStatus;

    /// The term alone, for every response header. Cheaper than `raft_status`, which reads a clock.
    fn raft_term(&self) -> u64;

    /// The revision of the latest view. Cheaper than `status`.
    fn revision(&self) -> u64;

    /// The size that the quota limits. Called for every write, so it must be cheap.
    fn db_size_in_use_bytes(&self) -> u64;

    /// The quota that is in effect, if there is one. A change takes up to a second to show here.
    fn quota_bytes(&self) -> Option<u64>;

    /// Makes `quota_bytes` show the latest change that this member has applied.
    fn reload_limits(&self);

    /// The cluster's disk space for new writes.
    fn write_room(&self) -> &WriteRoom;

    /// The alarms in this member's state, plus its own if it is out of service and so cannot apply
    /// that alarm.
    fn alarms(&self) -> Vec<Alarm>;

    /// Waits until this member has applied everything that was committed when the call began.
    fn read_index(&self) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Whether this member serves, and what it does with its clients if not.
    fn service_status(&self) -> &ServiceStatus;
}

/// For the health checks, and the services that report on this member.
pub trait StatusBackend: MemberBackend {
    fn status(&self) -> NodeStatus;

    /// The members of the cluster, sorted by ID.
    fn members(&self) -> Vec<MemberRecord>;

    /// The time since this member last sent a backup, or since the archive last had all of its writes.
    fn backup_age(&self) -> std::time::Duration;
}

/// For `/metrics`.
pub trait MetricsBackend: StatusBackend {
    fn disk(&self) -> DiskGauges;

    fn memory_limit_bytes(&self) -> Option<u64>;

    /// The metrics that the state machine reports.
    fn machine_metrics(&self) -> Vec<MachineGauge>;

    fn machine_status(&self) -> MachineStatus;

    /// What each module holds and does, by name.
    fn module_usage(&self) -> impl Future<Output = BTreeMap<String, ModuleUsage>> + Send;

    /// The number of this member's proposals that await their outcome.
    fn pending_proposals(&self) -> u64;

    /// The range reads that wait for their turn or for a thread.
    fn waiting_queries(&self) -> u64;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    pub raft_term: u64,
    /// The leader's member ID, or 0 if no leader is known.
    pub leader: u64,
    /// Whether no leader is known only because a leadership transfer is in progress.
    pub is_transferring: bool,
    pub is_learner: bool,
    /// Whether this member is a replica: a learner that serves the whole API.
    pub is_replica: bool,
}

impl RaftStatus {
    /// Whether this member serves only what etcd's learners serve.
    pub fn is_restricted(self) -> bool {
        self.is_learner && !self.is_replica
    }
}

/// The data behind `Maintenance.Status` and the health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    pub raft_status: RaftStatus,
    pub serving: ServingState,
    /// The key-value store's revision.
    pub revision: u64,
    /// The commit index.
    pub raft_index: u64,
    pub raft_applied_index: u64,
    pub db_size_bytes: u64,
    pub db_size_in_use_bytes: u64,
    pub state_file_bytes: u64,
    pub alarms: Vec<Alarm>,
    /// Why this member does not serve, as a message for the operator. `None` if it serves, or if an alarm
    /// already gives the reason.
    pub error: Option<String>,
    /// What this member waits for before it can be ready, such as a quorum.
    pub awaited: Option<String>,
}
