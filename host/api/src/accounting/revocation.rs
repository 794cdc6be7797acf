//! Finds the keys that a LeaseRevoke will delete, for the request log. Neither the request nor its
//! response names them.

use std::pin::pin;

use bytes::Bytes;
use instar_node::load::Stage;
use prost::Message;
use proto::etcdserverpb::LeaseTimeToLiveRequest;

use crate::backend::{KvBackend, RequestError};
use crate::context::Service;
use crate::grpc::status::Code;
use crate::grpc::wire::{self, InternalRequest};
use crate::identity::{Caller, Principal};

/// Does nothing unless requests are logged.
///
/// # Errors
/// There is no quorum, so the revocation would fail too.
pub(crate) async fn note_revoked_lease<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    id: i64,
) -> Result<(), RequestError> {
    if service.load.requests.sinks().is_empty() {
        return Ok(());
    }
    // A key may just have been attached through another member.
    caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
    let request = LeaseTimeToLiveRequest { id, keys: true }.encode_to_vec();
    let request = wire::internal_request(InternalRequest::LeaseTimeToLive, &request);
    // As the host, because a client may revoke a lease whose keys it may not read.
    let lease = match service.backend.query(Principal::host().attach(request)).await {
        Ok(response) => Some(response.body),
        Err(RequestError::Rejected(it)) if it.code == Code::NotFound as u32 => Some(Bytes::new()),
        // The line then passes every prefix.
        Err(_) => None,
    };
    caller.account.notes().revoked_lease = lease;
    Ok(())
}
