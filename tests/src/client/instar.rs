//! Requests to Instar's own services: state machines, modules, browsing and the cluster.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::MemberAddResponse;
use proto::instar::v1 as pb;
use proto::instar::v1::browse_client::BrowseClient;
use proto::instar::v1::cluster_client::ClusterClient;
use proto::instar::v1::machine_client::MachineClient;
use proto::instar::v1::module_client::ModuleClient;
use serde_json::Value;
use tonic::Status;
use tonic::codegen::tokio_stream;

use super::{Client, Service, within};

/// The size of one message of an upload.
const CHUNK_BYTES: usize = 256 << 10;

fn chunks(component: &[u8]) -> impl Iterator<Item = Bytes> {
    component.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice)
}

impl Client {
    pub fn machine(&self) -> MachineClient<Service> {
        MachineClient::new(self.service())
    }

    pub fn module(&self) -> ModuleClient<Service> {
        ModuleClient::new(self.service())
    }

    pub async fn sign_out(&self) -> Result<(), Status> {
        let mut tokens = pb::tokens_client::TokensClient::new(self.service());
        tokens.sign_out(pb::SignOutRequest {}).await.map(drop)
    }

    pub fn browse(&self) -> BrowseClient<Service> {
        BrowseClient::new(self.service())
    }

    pub fn instar_cluster(&self) -> ClusterClient<Service> {
        ClusterClient::new(self.service())
    }

    pub async fn cluster_status(&self) -> Result<pb::ClusterStatus, Status> {
        Ok(self.instar_cluster().status(pb::ClusterStatusRequest {}).await?.into_inner())
    }

    pub async fn add_replica(&self, peer_url: &str) -> Result<MemberAddResponse, Status> {
        let request = pb::AddReplicaRequest { peer_urls: vec![peer_url.to_owned()] };
        Ok(self.instar_cluster().add_replica(request).await?.into_inner())
    }

    pub async fn machines(&self) -> Result<pb::Machines, Status> {
        Ok(self.machine().list(pb::ListRequest {}).await?.into_inner())
    }

    /// Uploads a state machine. An empty one selects the server's built-in state machine.
    pub async fn put_machine(&self, component: &[u8]) -> Result<pb::PutResponse, Status> {
        let requests: Vec<_> = chunks(component).map(|data| pb::PutRequest { data }).collect();
        Ok(self.machine().put(tokio_stream::iter(requests)).await?.into_inner())
    }

    /// Also waits for the end of the dry runs.
    pub async fn prepare_machine(&self, digest: &Bytes) -> Result<pb::Machines, Status> {
        loop {
            let request = pb::PrepareRequest { digest: digest.clone(), ..Default::default() };
            let machines = self.machine().prepare(request).await?.into_inner();
            let dry_run = machines.component(digest).and_then(pb::Component::dry_run);
            if dry_run.is_none_or(|it| it.status() != pb::dry_run::Status::Running) {
                return Ok(machines);
            }
        }
    }

    /// Activates a state machine, provided that `expected`, if given, is the active one.
    pub async fn activate_machine(
        &self,
        digest: &Bytes,
        expected: Option<&Bytes>,
    ) -> Result<pb::Machines, Status> {
        let expected_active = expected.cloned().unwrap_or_default();
        let request =
            pb::ActivateRequest { digest: digest.clone(), expected_active, ..Default::default() };
        Ok(self.machine().activate(request).await?.into_inner())
    }

    /// Rolls back, provided that `expected`, if given, is the active state machine.
    pub async fn roll_back_machine(
        &self,
        expected: Option<&Bytes>,
    ) -> Result<pb::Machines, Status> {
        let request =
            pb::RollbackRequest { expected_active: expected.cloned().unwrap_or_default() };
        Ok(self.machine().rollback(request).await?.into_inner())
    }

    pub async fn modules(&self) -> Result<pb::Modules, Status> {
        Ok(self.module().list(pb::ListModulesRequest {}).await?.into_inner())
    }

    /// Uploads a module, and returns its digest.
    pub async fn put_module(&self, component: &[u8]) -> Result<Bytes, Status> {
        let request = |data| pb::PutModuleRequest { data, ..Default::default() };
        let requests: Vec<_> = chunks(component).map(request).collect();
        Ok(self.module().put(tokio_stream::iter(requests)).await?.into_inner().digest)
    }

    /// Calls a module's procedure.
    pub async fn call(
        &self,
        module: &str,
        procedure: &str,
        argument: &str,
    ) -> Result<pb::CallModuleResponse, Status> {
        let (name, procedure) = (module.to_owned(), procedure.to_owned());
        let request =
            pb::CallModuleRequest { name, procedure, argument: argument.to_owned().into() };
        Ok(self.module().call(request).await?.into_inner())
    }

    /// Like `call`. Returns the result, or null if that is not JSON.
    pub async fn call_json(
        &self,
        module: &str,
        procedure: &str,
        argument: Value,
    ) -> Result<Value, Status> {
        let response = self.call(module, procedure, &argument.to_string()).await?;
        Ok(serde_json::from_slice(&response.result).unwrap_or_default())
    }

    /// Queries a module, and returns all pages. `timeout` applies to each.
    pub async fn query_json(
        &self,
        module: &str,
        procedure: &str,
        argument: Value,
        timeout: Duration,
    ) -> Result<Vec<Value>, Status> {
        let mut request = pb::QueryModuleRequest {
            name: module.to_owned(),
            procedure: procedure.to_owned(),
            argument: argument.to_string().into(),
            ..Default::default()
        };
        let mut pages = Vec::new();
        loop {
            let page = within(timeout, self.module().query(request.clone())).await?.into_inner();
            pages.push(serde_json::from_slice(&page.result).unwrap_or_default());
            if page.next_page_token.is_empty() {
                return Ok(pages);
            }
            request.page_token = page.next_page_token;
        }
    }
}
