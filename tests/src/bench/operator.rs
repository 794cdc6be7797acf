//! What an operator does to a running cluster: another machine, modules, a look at whether all members are equal.

use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use prost::Message;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeResponse};
use proto::instar::v1 as pb;

use super::grpc::{self, CallError};
use super::message::{Keyed, framed};

pub const ACTIVATE: &str = "/instar.v1.Machine/Activate";
const ROLLBACK: &str = "/instar.v1.Machine/Rollback";
const PREPARE: &str = "/instar.v1.Machine/Prepare";
const PUT: &str = "/instar.v1.Machine/Put";
const PUT_MODULE: &str = "/instar.v1.Module/Put";
const ACTIVATE_MODULE: &str = "/instar.v1.Module/Activate";
const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";

/// Bytes of a component in one message.
const PIECE_BYTES: usize = 256 << 10;

/// A connection to one member.
pub struct Operator {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
}

impl Operator {
    /// Speaks to a member over a connection that others may use, too.
    pub fn new(sender: SendRequest<Bytes>, address: SocketAddr) -> Self {
        Self { sender, address }
    }

    /// Connects to a member.
    pub async fn connect(address: SocketAddr) -> Result<Self, CallError> {
        Ok(Self::new(grpc::connect(address).await?, address))
    }

    /// Brings a machine into the state, and waits until every member can run it.
    pub async fn prepare(&mut self, component: &[u8]) -> Result<(), CallError> {
        let put: pb::PutResponse = self.call(PUT, pieces(component)).await?;
        let prepare = pb::PrepareRequest { digest: put.digest };
        self.call::<pb::Machines>(PREPARE, framed(&prepare)).await.map(|_| ())
    }

    /// Has a machine that is ready take over. Returns the one that is active then.
    pub async fn activate(&mut self, digest: &[u8]) -> Result<Bytes, CallError> {
        let digest = Bytes::copy_from_slice(digest);
        let request = pb::ActivateRequest { digest, ..Default::default() };
        let machines: pb::Machines = self.call(ACTIVATE, framed(&request)).await?;
        Ok(machines.active)
    }

    /// Has the machine before take over. Returns the one that is active then.
    pub async fn roll_back(&mut self) -> Result<Bytes, CallError> {
        let request = framed(&pb::RollbackRequest::default());
        let machines: pb::Machines = self.call(ROLLBACK, request).await?;
        Ok(machines.active)
    }

    /// Has a module run beside the keys that begin with a prefix.
    pub async fn add_module(
        &mut self,
        name: &str,
        component: &[u8],
        prefix: &'static [u8],
    ) -> Result<(), CallError> {
        let put: pb::PutModuleResponse = self.call(PUT_MODULE, pieces(component)).await?;
        let activate = pb::ActivateModuleRequest {
            name: name.to_owned(),
            digest: put.digest,
            grants: vec![Bytes::from_static(prefix)],
            ..Default::default()
        };
        self.call::<pb::Modules>(ACTIVATE_MODULE, framed(&activate)).await.map(|_| ())
    }

    /// The revision that the member has reached, and the hash of all keys there. What was acknowledged
    /// before is in it.
    pub async fn hash(&mut self) -> Result<(i64, u32), CallError> {
        // A linearizable read waits for it.
        let get = Keyed::get(false).with_key(0);
        self.call::<RangeResponse>(grpc::RANGE, get).await?;
        let hash = framed(&HashKvRequest::default());
        let hashed: HashKvResponse = self.call(HASH_KV, hash).await?;
        Ok((hashed.hash_revision, hashed.hash))
    }

    async fn call<T: Message + Default>(
        &mut self,
        path: &str,
        frames: Bytes,
    ) -> Result<T, CallError> {
        let head = grpc::head(self.address, path)?;
        let answer = grpc::call(&mut self.sender, &head, frames, usize::MAX).await?;
        T::decode(answer.message).map_err(|error| CallError::Connection(error.to_string()))
    }
}

/// The messages that bring a component, one after the other. Those of a module's have the same form.
fn pieces(component: &[u8]) -> Bytes {
    let mut frames = BytesMut::with_capacity(component.len() + PIECE_BYTES);
    for piece in component.chunks(PIECE_BYTES) {
        let data = Bytes::copy_from_slice(piece);
        frames.extend_from_slice(&framed(&pb::PutRequest { data }));
    }
    frames.freeze()
}
