//! The requests for state machines and modules.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{MachineDigest, Mount, Standby, Via, Wait, Waiters};
use instar_node::scheduler::Slot;
use instar_runtime::Telemetry;
use proto::instar::kv;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, Machines, Modules, QueryModuleRequest,
    QueryModuleResponse, RepairResponse, ShadowReport, ShadowRequest, UpgradeStatus,
};
use tokio::sync::mpsc;

use crate::backend::{
    ComponentBackend, ComponentRequest, MachineBackend, MachineRequest, MemberBackend,
    ModuleBackend, ModuleRequest, ProcedureBackend, RequestError,
};
use crate::node_backend::worker::NodeBackend;
use crate::node_backend::{machine, module, procedure, shadow, standby, upgrade};

impl ComponentBackend for NodeBackend {
    async fn component(
        &self,
        request: ComponentRequest,
    ) -> Result<(MachineDigest, Bytes), RequestError> {
        self.read_index().await?;
        match request {
            ComponentRequest::Machine { digest } => machine::component(&self.shared, &digest).await,
            ComponentRequest::Module { name, digest } => {
                module::component(&self.shared, &name, digest).await
            }
        }
    }
}

impl MachineBackend for NodeBackend {
    async fn machine(&self, request: MachineRequest) -> Result<Machines, RequestError> {
        self.check_service()?;
        machine::serve(&self.shared, &self.handle, request).await
    }

    async fn repair(&self, write: bool) -> Result<RepairResponse, RequestError> {
        self.check_service()?;
        machine::repair(&self.shared, &self.handle, write).await
    }

    async fn candidate_machine(&self, digest: &[u8]) -> Result<Option<Standby>, RequestError> {
        standby::candidate(&self.shared, digest).await
    }

    async fn upgrade_status(&self) -> Result<UpgradeStatus, RequestError> {
        self.read_index().await?;
        upgrade::status(&self.shared).await
    }

    async fn finalise_upgrade(&self) -> Result<UpgradeStatus, RequestError> {
        self.read_index().await?;
        upgrade::finalise(&self.shared, &self.handle).await
    }

    async fn shadow(
        &self,
        request: ShadowRequest,
    ) -> Result<mpsc::Receiver<ShadowReport>, RequestError> {
        self.check_service()?;
        shadow::begin(&self.shared, &self.handle, request).await
    }
}

impl ModuleBackend for NodeBackend {
    async fn module(&self, request: ModuleRequest) -> Result<Modules, RequestError> {
        self.check_service()?;
        module::serve(&self.shared, &self.handle, request).await
    }

    fn module_telemetry(&self) -> Option<Arc<Telemetry>> {
        Some(self.shared.machines.telemetry())
    }
}

impl ProcedureBackend for NodeBackend {
    fn has_module_permissions(&self) -> Result<bool, RequestError> {
        Ok(upgrade::environment(&self.shared)?.rules().modules.checks_permissions)
    }

    async fn call_module(
        &self,
        call: CallModuleRequest,
        identity: Option<kv::Identity>,
    ) -> Result<CallModuleResponse, RequestError> {
        self.check_service()?;
        procedure::call(&self.shared, &self.handle, call, identity).await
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

    async fn would_wait(
        &self,
        call: CallModuleRequest,
        identity: Option<kv::Identity>,
        slot: Slot,
    ) -> Result<Option<Wait>, RequestError> {
        self.check_service()?;
        procedure::would_wait(&self.shared, &self.module_pool, slot, call, identity).await
    }

    fn waiters(&self) -> &Waiters {
        &self.shared.node.waiters
    }

    fn mount_of(&self, key: &[u8]) -> Option<Mount> {
        self.shared.node.mounts.load().find(key).cloned()
    }
}
