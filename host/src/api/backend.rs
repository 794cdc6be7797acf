//! The `Backend` trait: everything that the API needs from the rest of the server.

use std::fs::File;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use proto::Alarm;
use proto::etcdserverpb::StatusResponse;
use proto::instar::kv::Identity;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, FailurePolicy, Machines, ModuleSettings, Modules,
    QueryModuleRequest, QueryModuleResponse, ShadowReport, ShadowRequest, UpgradeStatus,
};
use tokio::sync::mpsc;

use crate::apply::{MachineDigest, Standby, TokenKey, WatchEvent};
use crate::metrics::MachineGauge;
use crate::node::StatusRequests;
use crate::raft::{ChangeRejected, MembershipChange};
use crate::runtime::{Admission, Rejection, Telemetry};
use crate::watch::Hub;

/// Serves requests. Each client runtime (a single thread) has its own backend, and calls it only on
/// that runtime.
///
/// Requests are `instar.kv.Request` messages. A cancelled call drops its future. That must be safe
/// at any point, and leaves the outcome of a proposal unknown. The backend enforces timeouts: no
/// future may stay pending forever.
pub trait Backend: Send + Sync + 'static {
    /// Decides how to route a request, or rejects it. Must not block.
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError>;

    /// Replicates a request through the Raft log and applies it.
    fn propose(
        &self,
        request: Bytes,
    ) -> impl Future<Output = Result<WriteResponse, RequestError>> + Send;

    /// Waits until this member has applied everything that was committed when the call began.
    fn read_index(&self) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Serves a read from this member's state. For a linearizable read, the caller has already
    /// awaited `read_index`. A `heavy` query may touch many rows and must run where it blocks no
    /// other call. Any other query should complete on the first poll.
    fn query(
        &self,
        request: Bytes,
        heavy: bool,
    ) -> impl Future<Output = Result<ReadResponse, RequestError>> + Send;

    /// Runs `work` on a query thread. All queries that it makes read one view of this member's
    /// state.
    fn query_many<T: Send + 'static>(
        &self,
        _priority: Priority,
        _work: impl FnOnce(&mut Query<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> impl Future<Output = Result<T, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("browsing is not supported".to_owned())))
    }

    /// Renews a lease on the leader. Returns its new TTL in seconds, or `None` if the lease does
    /// not exist.
    fn renew_lease(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<i64>, RequestError>> + Send;

    /// Returns a lease's remaining TTL in seconds according to the leader, or `None` if the lease
    /// does not exist. Also catches this member up with the leader's state.
    fn lease_remaining(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<Option<i64>, RequestError>> + Send;

    /// Waits until the compaction up to `revision` is physically complete on this member.
    fn compacted(&self, revision: i64) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// The size that the quota limits. Called for every write, so it must be cheap.
    fn db_size_in_use_bytes(&self) -> u64;

    /// Free space on the database's disk, if known.
    fn disk_free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns unused database space to the file system.
    fn defragment(&self) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Writes this member's state to a file in etcd's database format.
    fn snapshot(&self) -> impl Future<Output = Result<SnapshotFile, RequestError>> + Send;

    /// This member's term, leader and role. Called for every call, so it must be cheap.
    fn raft_status(&self) -> RaftStatus;

    /// The term alone, for every response header. Cheaper than `raft_status`, which reads a clock.
    fn raft_term(&self) -> u64 {
        self.raft_status().raft_term
    }

    /// Waits until this member is out of service. Returns the error that ends client streams, so
    /// that the clients fail over to another member.
    fn out_of_service(&self) -> impl Future<Output = RequestError> + Send {
        std::future::pending()
    }

    /// Waits until this member is in service.
    fn in_service(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    fn status(&self) -> NodeStatus;

    /// Asks another member for its status, with a short timeout.
    fn peer_status(&self, _id: u64) -> impl Future<Output = PeerStatus> + Send {
        std::future::ready(PeerStatus::Unsupported)
    }

    /// The requests of other members for this one's status. Only one backend returns them, once.
    fn status_requests(&self) -> Option<StatusRequests> {
        None
    }

    /// The revision of the latest view. Cheaper than `status`.
    fn revision(&self) -> u64 {
        self.status().revision
    }

    /// The metrics that the state machine reports.
    fn machine_metrics(&self) -> Vec<MachineGauge> {
        Vec::new()
    }

    /// The watch hub of this runtime.
    fn watches(&self) -> &Hub;

    /// The key's KeyValue before the event. `None` if there was none or it has been compacted.
    fn previous(&self, event: &WatchEvent) -> Option<Bytes>;

    /// Whether authentication is enabled in this member's state. Called for every watcher and
    /// keep-alive, so it must be cheap.
    fn is_authentication_on(&self) -> Result<bool, RequestError>;

    /// Runs a short query on this member's state synchronously, even if the member is out of
    /// service. Returns the response body.
    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError>;

    /// The cluster's key for signing simple tokens. `None` until the first token is issued.
    fn token_key(&self) -> Result<Option<TokenKey>, RequestError> {
        Ok(None)
    }

    /// Proposes a `token_key` and waits until one exists. Another member's proposal may win.
    fn make_token_key(&self) -> impl Future<Output = Result<(), RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("tokens are not supported".to_owned())))
    }

    /// Approximate cluster time in milliseconds. Only differences are meaningful.
    fn time_ms(&self) -> u64 {
        0
    }

    /// Rejects a request to enable authentication if an automatic rollback could disable it again.
    fn check_auth_survives_rollback(&self) -> Result<(), RequestError> {
        Ok(())
    }

    /// The number of this member's proposals that await their outcome.
    fn pending_proposals(&self) -> u64 {
        0
    }
    /// The members of the cluster, sorted by ID.
    fn members(&self) -> Vec<MemberInfo>;

    /// Changes the membership and returns the resulting members.
    fn change_membership(
        &self,
        change: MembershipChange,
    ) -> impl Future<Output = Result<Vec<MemberInfo>, RequestError>> + Send;

    /// Serves a request of the Machine service.
    fn machine(
        &self,
        request: MachineRequest,
    ) -> impl Future<Output = Result<Machines, RequestError>> + Send;

    /// The state machine that a rollback would activate. `None` unless the active one is on
    /// probation.
    fn previous_machine(
        &self,
    ) -> impl Future<Output = Result<Option<Standby>, RequestError>> + Send {
        std::future::ready(Ok(None))
    }

    /// A state machine that is about to be activated while authentication is enabled. `None` if the
    /// activation will be rejected anyway.
    fn candidate_machine(
        &self,
        _digest: &[u8],
    ) -> impl Future<Output = Result<Option<Standby>, RequestError>> + Send {
        std::future::ready(Ok(None))
    }

    /// The cluster's execution environment, and the one that each member runs.
    fn upgrade_status(&self) -> impl Future<Output = Result<UpgradeStatus, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("upgrades are not supported".to_owned())))
    }

    /// Moves the cluster to the newest execution environment.
    fn finalise_upgrade(&self) -> impl Future<Output = Result<UpgradeStatus, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("upgrades are not supported".to_owned())))
    }

    /// Starts a shadow run of a state machine. It stops when the receiver is dropped.
    fn shadow(
        &self,
        _request: ShadowRequest,
    ) -> impl Future<Output = Result<mpsc::Receiver<ShadowReport>, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable(
            "shadow runs are not supported".to_owned(),
        )))
    }

    /// Serves an admin request of the Module service.
    fn module(
        &self,
        _request: ModuleRequest,
    ) -> impl Future<Output = Result<Modules, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("modules are not supported".to_owned())))
    }

    /// Whether applying a call checks it against the module's permissions. In an older execution
    /// environment it does not, and the API must require the root role.
    fn has_module_permissions(&self) -> Result<bool, RequestError> {
        Ok(false)
    }

    /// Calls a module's procedure on behalf of a user, or of an unauthenticated client.
    fn call_module(
        &self,
        _call: CallModuleRequest,
        _identity: Option<Identity>,
    ) -> impl Future<Output = Result<CallModuleResponse, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("modules are not supported".to_owned())))
    }

    /// Authorises a module query and computes one page from this member's state. For a linearizable
    /// query, the caller has already awaited `read_index`.
    fn query_module(
        &self,
        _query: QueryModuleRequest,
        _identity: Option<Identity>,
    ) -> impl Future<Output = Result<QueryModuleResponse, RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("modules are not supported".to_owned())))
    }

    /// Returns the digest and the bytes of a state machine or module.
    fn component(
        &self,
        _request: ComponentRequest,
    ) -> impl Future<Output = Result<(MachineDigest, Bytes), RequestError>> + Send {
        std::future::ready(Err(RequestError::Unavailable("downloads are not supported".to_owned())))
    }

    /// Logs and usage of modules on this member.
    fn module_telemetry(&self) -> Option<Arc<Telemetry>> {
        None
    }

    /// Transfers leadership to another member. Only the leader can.
    fn move_leader(&self, to: u64) -> impl Future<Output = Result<(), RequestError>> + Send;

    /// Like `move_leader`, but a follower forwards the request to the leader.
    fn transfer_leader(&self, to: u64) -> impl Future<Output = Result<(), RequestError>> + Send {
        self.move_leader(to)
    }

    /// Runs on this backend's runtime for as long as it serves clients. Delivers batches of
    /// responses from other threads to the waiting calls.
    fn run(self: Arc<Self>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

/// Serves an `instar.kv.Request` that only reads.
pub type Query<'a> = dyn FnMut(&[u8]) -> Result<ReadResponse, RequestError> + 'a;

/// The threads that `Backend::query_many` uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Those of heavy queries.
    Normal,
    /// Separate threads, which get little CPU time while other threads need it.
    Low,
}

/// The outcome of asking another member for its status.
#[derive(Debug, Clone, PartialEq)]
pub enum PeerStatus {
    Reported(Box<StatusResponse>),
    /// The member responded, but its binary does not know the request.
    Unsupported,
    /// With the reason.
    Unreachable(String),
}

/// The requests of the Machine service. An empty `expected_active` matches any active state
/// machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachineRequest {
    List,
    Put(Bytes),
    Prepare(Bytes),
    Activate { digest: Bytes, expected_active: Bytes },
    Rollback { expected_active: Bytes },
    Finalise { expected_active: Bytes },
}

/// A component to download. An empty digest means the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComponentRequest {
    Machine { digest: Bytes },
    Module { name: String, digest: Bytes },
}

/// The admin requests of the Module service. An empty digest means the most recently uploaded
/// component. Empty grants mean the stored ones.
#[derive(Debug, Clone, PartialEq)]
pub enum ModuleRequest {
    List,
    Put {
        component: Bytes,
        grants: Vec<Bytes>,
    },
    Activate {
        name: String,
        digest: Bytes,
        grants: Vec<Bytes>,
        policy: FailurePolicy,
        settings: Option<ModuleSettings>,
    },
    Configure {
        name: String,
        settings: ModuleSettings,
    },
    Disable {
        name: String,
    },
    Remove {
        name: String,
    },
}

/// A complete snapshot, positioned at its start. The file is deleted when this is dropped.
#[derive(Debug)]
pub struct SnapshotFile {
    pub file: File,
    pub size_bytes: u64,
}

/// The response to an applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResponse {
    pub revision: u64,
    /// The response message without its header.
    pub body: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResponse {
    pub revision: u64,
    /// The response message without its header.
    pub body: Bytes,
    /// The query for the next message of a stream.
    pub next: Option<Bytes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    pub raft_term: u64,
    /// 0 if no leader is known.
    pub leader: u64,
    pub is_learner: bool,
}

/// The data behind `Maintenance.Status` and the health checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    pub raft_status: RaftStatus,
    /// The key-value store's revision.
    pub revision: u64,
    /// The commit index.
    pub raft_index: u64,
    pub raft_applied_index: u64,
    pub db_size_bytes: u64,
    pub db_size_in_use_bytes: u64,
    pub state_file_bytes: u64,
    pub alarms: Vec<Alarm>,
    /// Other problems of this member, as messages for the operator.
    pub errors: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: u64,
    /// Empty until the member has published it.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Empty until the member has published them.
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// Why a request failed. Texts and codes match etcd (api/v3rpc/rpctypes/error.go).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The state machine rejected the request.
    #[error("{}", .0.message)]
    Rejected(Rejection),
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader changed before the outcome was known.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// There was no leader, so the request is in no log and never will be. etcd's clients treat
    /// this error like a timeout of one attempt, and retry for as long as their callers wait.
    #[error("context deadline exceeded")]
    NotProposed,
    #[error("etcdserver: request timed out")]
    Timeout,
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailed,
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutAppliedIndex,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// This member's state has diverged from its peers'.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error(transparent)]
    Membership(#[from] ChangeRejected),
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    #[error("etcdserver: request timed out, leader transfer took too long")]
    TimeoutLeaderTransfer,
    /// The request is valid, but this member cannot serve it. Another member may.
    #[error("instar: this member cannot serve the request: {0}")]
    Unavailable(String),
}
