//! The Election service (server/etcdserver/api/v3election, client/v3/concurrency/election.go).

use bytes::Bytes;
use instar_node::watch::WatchRequest;
use prost::Message;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::{Event, KeyValue};
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use proto::{etcdserverpb as pb, prefix_end};

use super::checks::check_metadata;
use super::concurrency::{
    LocalClient, LocalWatch, ReleaseGuard, Revisioned, created_in, first_or_last, found, get,
    holder_key, op, put,
};
use crate::backend::{KvBackend, RequestError, WatchBackend};
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::{EtcdRequest, Frame};
use crate::identity::Caller;

fn missing_leader() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

fn not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}

pub(crate) async fn unary<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let client = LocalClient { service, caller };
    let check = || check_metadata(service, caller, false);
    let (revision, body) = match method {
        Method::Campaign => {
            let request = decode::<CampaignRequest>(message)?;
            check()?;
            let won = campaign(&client, request).await?;
            (won.revision, won.message.encode_to_vec())
        }
        Method::Proclaim => {
            let request = decode::<ProclaimRequest>(message)?;
            check()?;
            let leader = request.leader.ok_or_else(missing_leader)?;
            let lease = client.session(leader.lease).await?;
            (proclaim(&client, &leader.key, leader.rev, lease, &request.value).await?, Vec::new())
        }
        Method::Resign => {
            let request = decode::<ResignRequest>(message)?;
            check()?;
            let leader = request.leader.ok_or_else(missing_leader)?;
            client.session(leader.lease).await?;
            // Resigning after losing leadership is not an error.
            (client.txn(resignation(&leader.key, leader.rev)).await?.revision, Vec::new())
        }
        _ => {
            let request = decode::<LeaderRequest>(message)?;
            check()?;
            let leader = leader(&client, &request.name, false).await?;
            let no_leader = || Status::new(Code::Unknown, "election: no leader");
            let kv = leader.message.ok_or_else(no_leader)?;
            let response = LeaderResponse { header: None, kv: Some(kv) };
            (leader.revision, response.encode_to_vec())
        }
    };
    Ok(Frame::response(&service.header(revision), &body.into()))
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Waits until the caller is the leader.
async fn campaign<C: KvBackend + WatchBackend>(
    client: &LocalClient<'_, C>,
    request: CampaignRequest,
) -> Result<Revisioned<CampaignResponse>, Status> {
    let lease = client.session(request.lease).await?;
    let prefix = prefix(&request.name);
    let key = holder_key(&prefix, lease);
    let claim = pb::TxnRequest {
        compare: vec![created_in(&key, 0)],
        success: vec![put(&key, &request.value, lease)],
        failure: vec![get(&key)],
    };
    let claimed = client.txn(claim).await?;
    let own = if claimed.message.succeeded {
        claimed.revision as i64
    } else {
        found(&claimed.message, 0).first().map_or(0, |kv| kv.create_revision)
    };
    let guard = ReleaseGuard::new(client.service, EtcdRequest::Txn, &resignation(&key, own));
    let proclaimed = found(&claimed.message, 0).first().map(|kv| &kv.value);
    if proclaimed.is_some_and(|value| *value != request.value) {
        proclaim(client, &key, own, lease, &request.value).await?;
    }
    let waited = client.wait_deletes(&prefix, own - 1).await;
    // Unless the call was cancelled, the caller stays a candidate even if the wait failed.
    guard.forget();
    waited?;
    let leader = LeaderKey { name: request.name, key, rev: own, lease };
    let message = CampaignResponse { header: None, leader: Some(leader) };
    Ok(Revisioned { revision: claimed.revision, message })
}

/// Sets the leader's value if the key still leads. Returns the header's revision.
async fn proclaim<C: KvBackend + WatchBackend>(
    client: &LocalClient<'_, C>,
    key: &Bytes,
    revision: i64,
    lease: i64,
    value: &Bytes,
) -> Result<u64, Status> {
    let txn = pb::TxnRequest {
        compare: vec![created_in(key, revision)],
        success: vec![put(key, value, lease)],
        ..Default::default()
    };
    let done = client.txn(txn).await?;
    if done.message.succeeded { Ok(done.revision) } else { Err(not_leader()) }
}

/// Deletes a candidate's key if it still has this create revision.
fn resignation(key: &Bytes, revision: i64) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    pb::TxnRequest {
        compare: vec![created_in(key, revision)],
        success: vec![op(Op::RequestDeleteRange(delete))],
        ..Default::default()
    }
}

/// The current leader's key, if there is a leader.
async fn leader<C: KvBackend + WatchBackend>(
    client: &LocalClient<'_, C>,
    name: &[u8],
    serializable: bool,
) -> Result<Revisioned<Option<KeyValue>>, Status> {
    let range = first_or_last(&prefix(name), SortOrder::Ascend);
    let first = client.range(pb::RangeRequest { serializable, ..range }).await?;
    Ok(Revisioned { revision: first.revision, message: first.message.kvs.into_iter().next() })
}

/// Serves Observe: streams the leader's value, each value it proclaims, and then those of later
/// leaders.
pub(crate) async fn observe<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let name = match requests.only::<LeaderRequest>().await {
        Ok(request) => request.name,
        Err(status) => return Ok(Err(status)),
    };
    let client = LocalClient { service, caller };
    // Only the first read must be linearizable. Later leaders are reported when this member learns
    // of them.
    let mut serializable = false;
    loop {
        let next = responses.drive_until(next_leader(&client, &name, serializable)).await?;
        let Revisioned { revision, message: kv } = match next {
            Ok(leader) => leader,
            Err(status) => return Ok(end_after(status)),
        };
        serializable = true;
        let watch = client.watch(WatchRequest {
            key: kv.key.clone(),
            start_revision: revision as i64 + 1,
            ..WatchRequest::default()
        });
        let watch = match responses.drive_until(watch).await? {
            Ok(watch) => watch,
            Err(status) => return Ok(end_after(status)),
        };
        let response = LeaderResponse { header: None, kv: Some(kv) };
        responses.send(service.response(revision, &response)).await?;
        if !follow(service, &watch, responses).await? {
            return Ok(Ok(()));
        }
    }
}

/// As in etcd, Observe ends without an error when its watch is lost. A limit must show, however.
fn end_after(status: Status) -> Result<(), Status> {
    if status == RequestError::TooManyRequests.into() { Err(status) } else { Ok(()) }
}

/// The current leader, or the next one if there is none.
async fn next_leader<C: KvBackend + WatchBackend>(
    client: &LocalClient<'_, C>,
    name: &[u8],
    serializable: bool,
) -> Result<Revisioned<KeyValue>, Status> {
    let leader = leader(client, name, serializable).await?;
    if let Some(kv) = leader.message {
        return Ok(Revisioned { revision: leader.revision, message: kv });
    }
    let prefix = prefix(name);
    let watch = client.watch(WatchRequest {
        range_end: prefix_end(&prefix),
        key: prefix.into(),
        start_revision: leader.revision as i64 + 1,
        no_delete: true,
        ..WatchRequest::default()
    });
    let watch = watch.await?;
    let lost = || Status::new(Code::Unknown, "the watch for a leader was lost");
    let received = watch.next().await?.ok_or_else(lost)?;
    let first = received.events.first().ok_or_else(lost)?;
    let event = Event::decode(&*first.encoded).map_err(|_| lost())?;
    Ok(Revisioned { revision: first.revision as u64, message: event.kv.ok_or_else(lost)? })
}

/// Sends every value that a leader proclaims until its key is deleted. Returns false if the watch
/// is lost first.
async fn follow<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    watch: &LocalWatch<'_, C>,
    responses: &mut Responses<'_, '_>,
) -> Result<bool, Disconnected> {
    while let Ok(Some(received)) = responses.drive_until(watch.next()).await? {
        for event in received.events.iter() {
            if event.is_delete {
                return Ok(true);
            }
            // A put event encodes like a LeaderResponse without a header: a KeyValue in field 2.
            let response = event.encoded.clone().into();
            responses.send(Frame::response(&service.header(received.revision), &response)).await?;
        }
    }
    Ok(false)
}
