//! The requests for state machines and modules.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{MachineDigest, Mount, Standby, Via, Wait, Waiters};
use instar_node::scheduler::Slot;
use instar_runtime::Telemetry;
use proto::instar::kv::Identity;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, FailurePolicy, Machines, ModuleSettings, Modules,
    QueryModuleRequest, QueryModuleResponse, RepairResponse, ShadowReport, ShadowRequest,
    UpgradeStatus,
};
use tokio::sync::mpsc;

use super::error::RequestError;
use super::identity::IdentityBackend;
use super::kv::KvBackend;

/// What the Machine and Module services share.
pub trait ComponentBackend: IdentityBackend {
    /// Returns the digest and the bytes of a state machine or module.
    fn component(
        &self,
        request: ComponentRequest,
    ) -> impl Future<Output = Result<(MachineDigest, Bytes), RequestError>> + Send;
}

/// For the Machine and Upgrade services.
pub trait MachineBackend: ComponentBackend {
    /// Serves a request of the Machine service.
    fn machine(
        &self,
        request: MachineRequest,
    ) -> impl Future<Output = Result<Machines, RequestError>> + Send;

    /// Finds what a faulty state machine has left in the state, and with `write` corrects it.
    fn repair(
        &self,
        write: bool,
    ) -> impl Future<Output = Result<RepairResponse, RequestError>> + Send;

    /// A state machine that is about to be activated while authentication is enabled. `None` if the
    /// activation will be rejected anyway.
    fn candidate_machine(
        &self,
        digest: &[u8],
    ) -> impl Future<Output = Result<Option<Standby>, RequestError>> + Send;

    /// The cluster's execution environment, and the one that each member runs.
    fn upgrade_status(&self) -> impl Future<Output = Result<UpgradeStatus, RequestError>> + Send;

    /// Moves the cluster to the newest execution environment.
    fn finalise_upgrade(&self) -> impl Future<Output = Result<UpgradeStatus, RequestError>> + Send;

    /// Starts a shadow run of a state machine. It stops when the receiver is dropped.
    fn shadow(
        &self,
        request: ShadowRequest,
    ) -> impl Future<Output = Result<mpsc::Receiver<ShadowReport>, RequestError>> + Send;
}

/// For the admin requests of the Module service.
pub trait ModuleBackend: ComponentBackend {
    /// Serves an admin request of the Module service.
    fn module(
        &self,
        request: ModuleRequest,
    ) -> impl Future<Output = Result<Modules, RequestError>> + Send;

    /// Logs and usage of modules on this member.
    fn module_telemetry(&self) -> Option<Arc<Telemetry>>;
}

/// For calls and queries of a module's procedures.
pub trait ProcedureBackend: KvBackend {
    /// Whether applying a call checks it against the module's permissions. In an older execution
    /// environment it does not, and the API must require the root role.
    fn has_module_permissions(&self) -> Result<bool, RequestError>;

    /// Calls a module's procedure on behalf of a user, or of an unauthenticated client.
    fn call_module(
        &self,
        call: CallModuleRequest,
        identity: Option<Identity>,
    ) -> impl Future<Output = Result<CallModuleResponse, RequestError>> + Send;

    /// Authorises a module query and computes one page from this member's state. For a linearizable
    /// query, the caller has already awaited `read_index`.
    fn query_module(
        &self,
        query: QueryModuleRequest,
        identity: Option<Identity>,
        via: Via,
        slot: Slot,
    ) -> impl Future<Output = Result<QueryModuleResponse, RequestError>> + Send;

    /// Runs a call on this member's state, without applying it or checking permissions. Returns what
    /// it would wait for, or `None` if it would end in any other way.
    fn would_wait(
        &self,
        call: CallModuleRequest,
        identity: Option<Identity>,
        slot: Slot,
    ) -> impl Future<Output = Result<Option<Wait>, RequestError>> + Send;

    /// The calls that wait on this member, which all backends share.
    fn waiters(&self) -> &Waiters;

    /// The mount that a key lies under. Called for every put and get, so it must be cheap.
    fn mount_of(&self, key: &[u8]) -> Option<Mount>;
}

/// A component to download. An empty digest means the current one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComponentRequest {
    Machine { digest: Bytes },
    Module { name: String, digest: Bytes },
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
    Finalise { expected_active: Bytes, force: bool },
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
