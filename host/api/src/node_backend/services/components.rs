//! The requests for state machines and modules.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{Evaluation, LiveQuery, Mount, Via, Wait, Waiters};
use instar_node::scheduler::Slot;
use instar_runtime::Telemetry;
use proto::instar::kv;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, PreviewReactionsRequest, PreviewReactionsResponse,
    QueryModuleRequest, QueryModuleResponse,
};

use crate::admin::{Admin, upgrade};
use crate::backend::{AdminBackend, ProcedureBackend, RequestError};
use crate::node_backend::procedure;
use crate::node_backend::worker::NodeBackend;

impl AdminBackend for NodeBackend {
    fn admin(&self) -> Result<Admin<'_>, RequestError> {
        self.check_service()?;
        Ok(Admin { shared: &self.shared, handle: &self.handle })
    }

    fn module_telemetry(&self) -> Option<Arc<Telemetry>> {
        Some(self.shared.machines.telemetry())
    }
}

impl ProcedureBackend for NodeBackend {
    fn check_environment(&self) -> Result<(), RequestError> {
        upgrade::check_environment(&self.shared)
    }

    async fn call_module(
        &self,
        call: CallModuleRequest,
        identity: Option<kv::Identity>,
        slot: Slot,
    ) -> Result<CallModuleResponse, RequestError> {
        self.check_service()?;
        procedure::call(&self.shared, &self.handle, slot, call, identity).await
    }

    async fn query_module(
        &self,
        query: QueryModuleRequest,
        identity: Option<kv::Identity>,
        via: Via,
        slot: Slot,
    ) -> Result<QueryModuleResponse, RequestError> {
        self.check_service()?;
        procedure::query(&self.shared, &self.module_pool, slot, query, identity, via).await
    }

    async fn evaluate(
        &self,
        query: Arc<LiveQuery>,
        slot: Slot,
    ) -> Result<Evaluation, RequestError> {
        self.check_service()?;
        procedure::evaluate(&self.shared, &self.module_pool, slot, query).await
    }

    async fn would_wait(
        &self,
        call: CallModuleRequest,
        identity: Option<kv::Identity>,
        slot: Slot,
    ) -> Result<Option<Wait>, RequestError> {
        self.check_service()?;
        procedure::would_wait(&self.shared, &self.module_pool, slot, call, identity).await
    }

    async fn try_writes(
        &self,
        requests: Vec<Bytes>,
        slot: Slot,
    ) -> Result<Vec<String>, RequestError> {
        self.check_service()?;
        procedure::try_writes(&self.shared, &self.module_pool, slot, requests).await
    }

    async fn preview_reactions(
        &self,
        request: PreviewReactionsRequest,
        identity: Option<kv::Identity>,
        slot: Slot,
    ) -> Result<PreviewReactionsResponse, RequestError> {
        self.check_service()?;
        procedure::preview(&self.shared, &self.module_pool, slot, request, identity).await
    }

    fn waiters(&self) -> &Waiters {
        &self.shared.node.waiters
    }

    fn mount_of(&self, key: &[u8]) -> Option<Mount> {
        self.shared.node.mounts.load().find(key).cloned()
    }
}
