//! The Election service (server/etcdserver/api/v3election, client/v3/concurrency/election.go).

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::{Event, KeyValue};
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use proto::{etcdserverpb as pb, prefix_end};

use super::concurrency::{
    Answer, Inner, Watching, Withdrawal, created_in, first_or_last, found, get, holder_key, op, put,
};
use super::kv::decode;
use crate::api::auth::identity::Caller;
use crate::api::backend::Backend;
use crate::api::grpc::call::Gone;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::{EtcdRequest, Frame};
use crate::api::grpc::{Method, Service, check_metadata};
use crate::watch::WatchRequest;

fn missing_leader() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

fn not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}

pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let inner = Inner { service, caller };
    let check = || check_metadata(service, caller, false);
    let (revision, body) = match method {
        Method::Campaign => {
            let request = decode::<CampaignRequest>(message)?;
            check()?;
            let won = campaign(&inner, request).await?;
            (won.revision, won.message.encode_to_vec())
        }
        Method::Proclaim => {
            let request = decode::<ProclaimRequest>(message)?;
            check()?;
            let leader = request.leader.ok_or_else(missing_leader)?;
            let lease = inner.session(leader.lease).await?;
            (proclaim(&inner, &leader.key, leader.rev, lease, &request.value).await?, Vec::new())
        }
        Method::Resign => {
            let request = decode::<ResignRequest>(message)?;
            check()?;
            let leader = request.leader.ok_or_else(missing_leader)?;
            inner.session(leader.lease).await?;
            // Who does not lead any more has nothing to give back; that is no error.
            (inner.txn(resignation(&leader.key, leader.rev)).await?.revision, Vec::new())
        }
        _ => {
            let request = decode::<LeaderRequest>(message)?;
            check()?;
            let leader = leader(&inner, &request.name, false).await?;
            let no_leader = || Status::new(Code::Unknown, "election: no leader");
            let kv = leader.message.ok_or_else(no_leader)?;
            let response = LeaderResponse { header: None, kv: Some(kv) };
            (leader.revision, response.encode_to_vec())
        }
    };
    Ok(Frame::response(&service.header(revision), body.into()))
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Waits until the client leads.
async fn campaign<C: Backend>(
    inner: &Inner<'_, C>,
    request: CampaignRequest,
) -> Result<Answer<CampaignResponse>, Status> {
    let lease = inner.session(request.lease).await?;
    let prefix = prefix(&request.name);
    let key = holder_key(&prefix, lease);
    let claim = pb::TxnRequest {
        compare: vec![created_in(&key, 0)],
        success: vec![put(&key, &request.value, lease)],
        failure: vec![get(&key)],
    };
    let claimed = inner.txn(claim).await?;
    let own = match claimed.message.succeeded {
        true => claimed.revision as i64,
        false => found(&claimed.message, 0).first().map_or(0, |kv| kv.create_revision),
    };
    let withdrawal = Withdrawal::new(inner.service, EtcdRequest::Txn, &resignation(&key, own));
    let proclaimed = found(&claimed.message, 0).first().map(|kv| &kv.value);
    if proclaimed.is_some_and(|value| *value != request.value) {
        proclaim(inner, &key, own, lease, &request.value).await?;
    }
    let waited = inner.wait_deletes(&prefix, own - 1).await;
    // Whoever was not cancelled stays a candidate, also if this failed.
    withdrawal.forget();
    waited?;
    let leader = LeaderKey { name: request.name, key, rev: own, lease };
    let message = CampaignResponse { header: None, leader: Some(leader) };
    Ok(Answer { revision: claimed.revision, message })
}

/// Sets the leader's value, if it leads. Gives the revision of the header.
async fn proclaim<C: Backend>(
    inner: &Inner<'_, C>,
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
    let done = inner.txn(txn).await?;
    if done.message.succeeded { Ok(done.revision) } else { Err(not_leader()) }
}

/// Removes a candidate's key, if it is still the one of that revision.
fn resignation(key: &Bytes, revision: i64) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    pb::TxnRequest {
        compare: vec![created_in(key, revision)],
        success: vec![op(Op::RequestDeleteRange(delete))],
        ..Default::default()
    }
}

/// The key of whoever leads, if anyone does.
async fn leader<C: Backend>(
    inner: &Inner<'_, C>,
    name: &[u8],
    serializable: bool,
) -> Result<Answer<Option<KeyValue>>, Status> {
    let range = first_or_last(&prefix(name), SortOrder::Ascend);
    let first = inner.range(pb::RangeRequest { serializable, ..range }).await?;
    Ok(Answer { revision: first.revision, message: first.message.kvs.into_iter().next() })
}

/// Serves Observe: the value of whoever leads, all that it proclaims from then on, and the next leader's.
pub(crate) async fn observe<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let name = match requests.only::<LeaderRequest>().await {
        Ok(request) => request.name,
        Err(status) => return Ok(Err(status)),
    };
    let inner = Inner { service, caller };
    // What comes after the first leader is news whenever this member learns of it.
    let mut serializable = false;
    loop {
        let next = responses.drive_until(next_leader(&inner, &name, serializable)).await?;
        // As in etcd, the stream ends without an error when a watch is lost.
        let Ok(Answer { revision, message: kv }) = next else { return Ok(Ok(())) };
        serializable = true;
        let watch = inner.watch(WatchRequest {
            key: kv.key.clone(),
            start_revision: revision as i64 + 1,
            ..WatchRequest::default()
        });
        let Ok(watch) = responses.drive_until(watch).await? else { return Ok(Ok(())) };
        let response = LeaderResponse { header: None, kv: Some(kv) };
        responses.send(service.response(revision, &response)).await?;
        if !follow(service, &watch, responses).await? {
            return Ok(Ok(()));
        }
    }
}

/// Whoever leads, or is the first to.
async fn next_leader<C: Backend>(
    inner: &Inner<'_, C>,
    name: &[u8],
    serializable: bool,
) -> Result<Answer<KeyValue>, Status> {
    let leader = leader(inner, name, serializable).await?;
    if let Some(kv) = leader.message {
        return Ok(Answer { revision: leader.revision, message: kv });
    }
    let prefix = prefix(name);
    let watch = inner.watch(WatchRequest {
        range_end: prefix_end(&prefix),
        key: prefix.into(),
        start_revision: leader.revision as i64 + 1,
        no_delete: true,
        ..WatchRequest::default()
    });
    let watch = watch.await?;
    let lost = || Status::new(Code::Unknown, "the watch for a leader was lost");
    let told = watch.next().await?.ok_or_else(lost)?;
    let first = told.events.first().ok_or_else(lost)?;
    let event = Event::decode(&*first.encoded).map_err(|_| lost())?;
    Ok(Answer { revision: first.revision as u64, message: event.kv.ok_or_else(lost)? })
}

/// Tells of every value that a leader proclaims, until its key is gone. False if the watch is lost before.
async fn follow<C: Backend>(
    service: &Service<C>,
    watch: &Watching<'_, C>,
    responses: &mut Responses<'_, '_>,
) -> Result<bool, Gone> {
    while let Ok(Some(told)) = responses.drive_until(watch.next()).await? {
        for event in told.events.iter() {
            if event.is_delete {
                return Ok(true);
            }
            // The event of a put has the bytes of a LeaderResponse without its header: a KeyValue as the second field.
            let response = event.encoded.clone().into();
            responses.send(Frame::response(&service.header(told.revision), response)).await?;
        }
    }
    Ok(false)
}
