//! The requests for state machines and modules.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{Evaluation, LiveQuery, Mount, Via, Wait, Waiters};
use instar_node::scheduler::Slot;
use instar_runtime::Telemetry;
use proto::instar::kv::Identity;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, PreviewReactionsRequest, PreviewReactionsResponse,
    QueryModuleRequest, QueryModuleResponse,
};

use super::identity::IdentityBackend;
use super::kv::KvBackend;
use crate::admin::Admin;
use crate::error::RequestError;

/// For the Machine and Upgrade services, and the admin requests of the Module service.
pub trait AdminBackend: IdentityBackend {
    /// Fails while this member is out of service.
    fn admin(&self) -> Result<Admin<'_>, RequestError>;

    /// Logs and usage of modules on this member.
    fn module_telemetry(&self) -> Option<Arc<Telemetry>>;
}

/// For calls and queries of a module's procedures.
pub trait ProcedureBackend: KvBackend {
    /// Fails while the cluster is in the environment of an earlier release, whose rules for calls differ.
    fn check_environment(&self) -> Result<(), RequestError>;

    /// Calls a module's procedure on behalf of a user, or of an unauthenticated client.
    fn call_module(
        &self,
        call: CallModuleRequest,
        identity: Option<Identity>,
        slot: Slot,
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

    /// Authorises a live query and runs it once, on this member's latest state.
    fn evaluate(
        &self,
        query: Arc<LiveQuery>,
        slot: Slot,
    ) -> impl Future<Output = Result<Evaluation, RequestError>> + Send;

    /// Runs a call on this member's state, without applying it or checking permissions. Returns what
    /// it would wait for, or `None` if it would end in any other way.
    fn would_wait(
        &self,
        call: CallModuleRequest,
        identity: Option<Identity>,
        slot: Slot,
    ) -> impl Future<Output = Result<Option<Wait>, RequestError>> + Send;

    /// Finds the keys that modules would write in reaction to some changes, on this member's state.
    fn preview_reactions(
        &self,
        request: PreviewReactionsRequest,
        identity: Option<Identity>,
        slot: Slot,
    ) -> impl Future<Output = Result<PreviewReactionsResponse, RequestError>> + Send;

    /// Executes requests on this member's state, and discards the result. Returns the modules that it could not ask.
    fn try_writes(
        &self,
        requests: Vec<Bytes>,
        slot: Slot,
    ) -> impl Future<Output = Result<Vec<String>, RequestError>> + Send;

    /// The calls that wait and the live queries on this member, which all backends share.
    fn waiters(&self) -> &Waiters;

    /// The mount that a key lies under. Called for every put and get, so it must be cheap.
    fn mount_of(&self, key: &[u8]) -> Option<Mount>;
}
