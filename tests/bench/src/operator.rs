//! Admin operations on a running cluster: switching state machines, adding modules and comparing
//! members.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use prost::Message;
use proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, PutResponse, RangeRequest, RangeResponse,
};
use proto::instar::v1 as pb;
use proto::mvccpb::KeyValue;

use super::grpc::{self, CallError};
use super::message::{Keyed, framed};

pub const ACTIVATE: &str = "/instar.v1.Machine/Activate";
const ROLLBACK: &str = "/instar.v1.Machine/Rollback";
const PREPARE: &str = "/instar.v1.Machine/Prepare";
const PUT: &str = "/instar.v1.Machine/Put";
const PUT_MODULE: &str = "/instar.v1.Module/Put";
const ACTIVATE_MODULE: &str = "/instar.v1.Module/Activate";
const MODULE_STATISTICS: &str = "/instar.v1.Module/Statistics";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// The size of one chunk of a component upload.
const CHUNK_BYTES: usize = 256 << 10;

/// A connection to one member.
pub struct Operator {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Operator {
    /// Uses an existing connection, which may be shared.
    pub fn new(sender: SendRequest<Bytes>, address: SocketAddr) -> Self {
        Self { sender, address }
    }

    /// Connects to a member.
    pub async fn connect(address: SocketAddr) -> Result<Self, CallError> {
        Ok(Self::new(grpc::connect(address).await?, address))
    }

    /// Uploads a state machine and waits until every member can run it.
    pub async fn prepare(&mut self, component: &[u8]) -> Result<(), CallError> {
        let put: pb::PutResponse = self.call(PUT, upload_frames(component)).await?;
        let prepare = pb::PrepareRequest { digest: put.digest };
        self.call::<pb::Machines>(PREPARE, framed(&prepare)).await.map(|_| ())
    }

    /// Activates a prepared state machine. Returns the digest of the active one.
    pub async fn activate(&mut self, digest: &[u8]) -> Result<Bytes, CallError> {
        let digest = Bytes::copy_from_slice(digest);
        let request = pb::ActivateRequest { digest, ..Default::default() };
        let machines: pb::Machines = self.call(ACTIVATE, framed(&request)).await?;
        Ok(machines.active)
    }

    /// Rolls back to the previous state machine. Returns the digest of the active one.
    pub async fn roll_back(&mut self) -> Result<Bytes, CallError> {
        let request = framed(&pb::RollbackRequest::default());
        let machines: pb::Machines = self.call(ROLLBACK, request).await?;
        Ok(machines.active)
    }

    /// Uploads a module and activates it on the keys under `prefix`.
    pub async fn add_module(
        &mut self,
        name: &str,
        component: &[u8],
        prefix: &'static [u8],
    ) -> Result<(), CallError> {
        let put: pb::PutModuleResponse = self.call(PUT_MODULE, upload_frames(component)).await?;
        let activate = pb::ActivateModuleRequest {
            name: name.to_owned(),
            digest: put.digest,
            grants: vec![Bytes::from_static(prefix)],
            ..Default::default()
        };
        self.call::<pb::Modules>(ACTIVATE_MODULE, framed(&activate)).await.map(|_| ())
    }

    /// How often this member has run a module successfully.
    pub async fn module_runs(&mut self, name: &str) -> Result<u64, CallError> {
        self.catch_up().await?;
        let request = framed(&pb::ModuleStatisticsRequest {});
        let statistics: pb::ModuleStatistics = self.call(MODULE_STATISTICS, request).await?;
        let works = statistics.works.iter().filter(|work| work.name == name);
        Ok(works.map(|work| work.runs.saturating_sub(work.failures)).sum())
    }

    /// Puts the benchmark's first key.
    pub async fn put(&mut self, value: &'static [u8]) -> Result<(), CallError> {
        let request = Keyed::put_of(value.into()).with_key(0);
        self.call::<PutResponse>(grpc::PUT, request).await.map(|_| ())
    }

    /// Reads a key linearizably.
    pub async fn get(&mut self, key: &'static str) -> Result<Option<KeyValue>, CallError> {
        let request = framed(&RangeRequest { key: key.into(), ..Default::default() });
        Ok(self.call::<RangeResponse>(grpc::RANGE, request).await?.kvs.pop())
    }

    /// The member's revision and its HashKV at that revision. Covers all writes acknowledged before
    /// this call.
    pub async fn hash(&mut self) -> Result<(i64, u32), CallError> {
        self.catch_up().await?;
        let hash = framed(&HashKvRequest::default());
        let hashed: HashKvResponse = self.call(HASH_KV, hash).await?;
        Ok((hashed.hash_revision, hashed.hash))
    }

    /// Waits, with a linearizable read, until the member has applied all acknowledged writes.
    async fn catch_up(&mut self) -> Result<(), CallError> {
        let get = Keyed::get(false).with_key(0);
        self.call::<RangeResponse>(grpc::RANGE, get).await.map(|_| ())
    }

    async fn call<T: Message + Default>(
        &mut self,
        path: &str,
        frames: Bytes,
    ) -> Result<T, CallError> {
        let head = grpc::head(self.address, path)?;
        let response = grpc::call(&mut self.sender, &head, frames, usize::MAX).await?;
        T::decode(response.message).map_err(|error| CallError::Connection(error.to_string()))
    }
}

/// The concatenated frames that upload a component. Module uploads use the same encoding.
fn upload_frames(component: &[u8]) -> Bytes {
    let mut frames = BytesMut::with_capacity(component.len() + CHUNK_BYTES);
    for chunk in component.chunks(CHUNK_BYTES) {
        let data = Bytes::copy_from_slice(chunk);
        frames.extend_from_slice(&framed(&pb::PutRequest { data }));
    }
    frames.freeze()
}
