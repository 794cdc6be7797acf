//! The basis of Lock and Election: a port of etcd's `concurrency` package (client/v3/concurrency),
//! which runs as an ordinary client inside the server. Each holder or candidate has a key under a
//! common prefix, attached to its lease. The oldest key owns the prefix.
//!
//! As in etcd, clients get the local client's error message without its status code. A module's
//! rejection keeps its code.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_config::logging;
use instar_node::watch::{StoredEvents, StoredPart, WatchMessage, WatchRequest, WatchStream};
use instar_runtime::Route;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::instar::kv::KeyRange;
use proto::instar::kv::auth_check::Right;
use proto::mvccpb::KeyValue;
use proto::{etcdserverpb as pb, prefix_end};
use tokio::sync::Mutex;
use tokio::sync::watch;

use super::interruption;
use super::quota;
use crate::backend::{KvBackend, RequestError, WatchBackend};
use crate::context::Service;
use crate::grpc::method::WATCH;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest};
use crate::identity::{self, Caller, Principal};
use crate::{accounting, admission};

/// etcd's TTL in seconds for a holder that provides no lease. That lease is never renewed.
const SESSION_TTL_S: i64 = 60;

/// A client inside the server that acts for a caller. It identifies the caller again for each
/// request, because a call may wait for a long time.
pub(crate) struct LocalClient<'a, C> {
    pub(crate) service: &'a Service<C>,
    pub(crate) caller: Caller<'a>,
}

/// A response message and the revision of its header.
pub(crate) struct Revisioned<T> {
    pub(crate) revision: u64,
    pub(crate) message: T,
}

/// Hides the code of an error that etcd has too.
fn unknown(status: Status) -> Status {
    let is_etcds =
        ["etcdserver: ", "auth: ", "grpc: "].iter().any(|it| status.message.starts_with(it))
            || status == RequestError::NotProposed.into();
    if is_etcds { Status::new(Code::Unknown, status.message) } else { status }
}

impl<C: KvBackend + WatchBackend> LocalClient<'_, C> {
    async fn request<T: Message + Default>(
        &self,
        kind: EtcdRequest,
        message: &impl Message,
    ) -> Result<Revisioned<T>, Status> {
        let response = self.request_with_code(kind, message).await;
        let (revision, body) = response.map_err(unknown)?;
        let message = T::decode(body)
            .map_err(|error| Status::new(Code::Unknown, format!("instar: {error}")))?;
        Ok(Revisioned { revision, message })
    }

    async fn request_with_code(
        &self,
        kind: EtcdRequest,
        message: &impl Message,
    ) -> Result<(u64, Bytes), Status> {
        let settings = &self.service.settings;
        let backend = &self.service.backend;
        let message = Bytes::from(message.encode_to_vec());
        let (_claim, rate) = quota::check(self.service, self.caller, kind, &message).await?;
        let bytes = wire::raft_request_bytes(kind, message.len(), settings.member_id);
        if bytes > settings.max_request_bytes as usize {
            return Err(Status::new(Code::InvalidArgument, "etcdserver: request is too large"));
        }
        let request = wire::etcd_request(kind, &message);
        let admission = backend.admit(&request)?;
        // The response stays in the server, so it takes no room on the connection.
        let caller = self.caller.without_backlog();
        if admission.route == Route::Write {
            let cost = admission::cost(self.service, caller, &request, admission).await?;
            let proposed = admission::write(self.service, caller, request, cost, rate).await?;
            return Ok((proposed.revision, proposed.body));
        }
        if admission.route == Route::Read {
            backend.read_index().await?;
        }
        let response = admission::read(self.service, caller, request, admission.heavy).await?;
        Ok((response.revision, response.body))
    }

    pub(crate) async fn range(
        &self,
        range: pb::RangeRequest,
    ) -> Result<Revisioned<pb::RangeResponse>, Status> {
        self.request(EtcdRequest::Range, &range).await
    }

    pub(crate) async fn txn(
        &self,
        txn: pb::TxnRequest,
    ) -> Result<Revisioned<pb::TxnResponse>, Status> {
        self.request(EtcdRequest::Txn, &txn).await
    }

    pub(crate) async fn delete(
        &self,
        key: Bytes,
    ) -> Result<Revisioned<pb::DeleteRangeResponse>, Status> {
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        self.request(EtcdRequest::DeleteRange, &delete).await
    }

    /// Returns the holder's lease, and grants a new one if `lease` is 0.
    pub(crate) async fn session(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let id = loop {
            match rand::random::<i64>() & i64::MAX {
                0 => continue,
                id => break id,
            }
        };
        let ttl = SESSION_TTL_S.max(self.service.settings.minimum_lease_ttl_s);
        let grant = pb::LeaseGrantRequest { ttl, id };
        let granted: Revisioned<pb::LeaseGrantResponse> =
            self.request(EtcdRequest::LeaseGrant, &grant).await?;
        Ok(granted.message.id)
    }

    /// Waits until all keys under the prefix that were created up to this revision are deleted.
    ///
    /// It watches only the newest of them, so that one deletion wakes few waiters.
    pub(crate) async fn wait_deletes(
        &self,
        prefix: &[u8],
        max_create_revision: i64,
    ) -> Result<(), Status> {
        loop {
            let range = pb::RangeRequest {
                max_create_revision,
                ..first_or_last(prefix, SortOrder::Descend)
            };
            let before = self.range(range).await?;
            let Some(newest) = before.message.kvs.into_iter().next() else { return Ok(()) };
            let watch = self.watch(WatchRequest {
                key: newest.key,
                start_revision: before.revision as i64 + 1,
                no_put: true,
                ..WatchRequest::default()
            });
            let watch = watch.await?;
            let mut stopping = self.service.stopping.clone();
            tokio::select! {
                // If the revision has been compacted, query again as well.
                next = watch.next() => next?,
                // The wait has no timeout, so the client must continue it on another member.
                _ = stopping.wait_for(|stopping| *stopping) => return Err(RequestError::Stopped.into()),
            };
        }
    }

    /// Starts a watch with the caller's permissions.
    pub(crate) async fn watch(
        &self,
        mut request: WatchRequest,
    ) -> Result<LocalWatch<'_, C>, Status> {
        let keys = KeyRange { key: request.key.clone(), range_end: request.range_end.clone() };
        let permitted = identity::require(self.service, self.caller, Right::Read(keys)).await;
        admission::admit_watcher(&permitted.map_err(unknown)?, &mut request)?;
        let stream = self.service.backend.watches().open();
        stream.set_owner(self.caller.known_source().row(accounting::method_name(WATCH)));
        stream.create(&request);
        Ok(LocalWatch { client: self, stream, stored: Mutex::default() })
    }
}

/// A watch of the local client.
pub(crate) struct LocalWatch<'a, C> {
    client: &'a LocalClient<'a, C>,
    stream: WatchStream<'a>,
    /// The rest of a large revision, and the revision of its header.
    stored: Mutex<Option<(u64, StoredEvents)>>,
}

/// A batch of events and the revision of its header.
pub(crate) struct ReceivedEvents {
    pub(crate) revision: u64,
    pub(crate) events: Arc<[Arc<WatchEvent>]>,
}

impl<C: WatchBackend> LocalWatch<'_, C> {
    /// The next events, or `None` if they have been compacted.
    pub(crate) async fn next(&self) -> Result<Option<ReceivedEvents>, Status> {
        tokio::select! {
            receive = self.receive() => receive,
            error = interruption::out_of_service(self.client.service) => Err(error.into()),
        }
    }

    async fn receive(&self) -> Result<Option<ReceivedEvents>, Status> {
        let mut stored = self.stored.lock().await;
        loop {
            if let Some((revision, events)) = &mut *stored {
                let part = events.next(&*self.client.service.backend).await;
                match part.map_err(|error| Status::new(Code::Unavailable, error.to_string()))? {
                    StoredPart::Events(events) => {
                        return Ok(Some(ReceivedEvents {
                            revision: *revision,
                            events: events.into(),
                        }));
                    }
                    StoredPart::End => *stored = None,
                    StoredPart::Compacted(_) => return Ok(None),
                }
            }
            match self.stream.pop() {
                Some(WatchMessage::Stored { revision, events, .. }) => {
                    *stored = Some((revision as u64, *events));
                }
                None => self.stream.ready().await,
                Some(WatchMessage::Events { revision, events, .. }) => {
                    return Ok(Some(ReceivedEvents { revision: revision as u64, events }));
                }
                Some(WatchMessage::Compacted { .. }) => return Ok(None),
                Some(WatchMessage::Rejected { reason, .. }) => {
                    return Err(Status::new(Code::Unknown, reason));
                }
                Some(
                    WatchMessage::Created { .. }
                    | WatchMessage::Canceled { .. }
                    | WatchMessage::Mounted { .. }
                    | WatchMessage::Progress { .. },
                ) => {}
            }
        }
    }
}

/// The key of a holder.
pub(crate) fn holder_key(prefix: &[u8], lease: i64) -> Bytes {
    let number = lease.unsigned_abs();
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{number:x}").as_bytes()].concat().into()
}

/// A range for the oldest (ascending) or newest (descending) key under a prefix.
pub(crate) fn first_or_last(prefix: &[u8], order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

pub(crate) fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

pub(crate) fn get(key: &Bytes) -> pb::RequestOp {
    op(Op::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() }))
}

pub(crate) fn put(key: &Bytes, value: &Bytes, lease: i64) -> pb::RequestOp {
    let (key, value) = (key.clone(), value.clone());
    op(Op::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() }))
}

/// Compares a key's create revision. 0 tests that the key does not exist.
pub(crate) fn created_in(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// The keys returned by the range at index `at` of a transaction.
pub(crate) fn found(txn: &pb::TxnResponse, at: usize) -> &[KeyValue] {
    use proto::etcdserverpb::response_op::Response;
    match txn.responses.get(at).and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// Deletes a waiter's key if its call fails or is cancelled before it acquires ownership.
pub(crate) struct ReleaseGuard<C: KvBackend> {
    backend: Arc<C>,
    stopping: watch::Receiver<bool>,
    request: Option<Bytes>,
}

impl<C: KvBackend> ReleaseGuard<C> {
    pub(crate) fn new(service: &Service<C>, kind: EtcdRequest, message: &impl Message) -> Self {
        // The caller was permitted to create the key, and deleting it harms no other client.
        let request = Principal::host().attach(wire::etcd_request(kind, &message.encode_to_vec()));
        Self {
            backend: service.backend.clone(),
            stopping: service.stopping.clone(),
            request: Some(request),
        }
    }

    /// Keeps the key.
    pub(crate) fn forget(mut self) {
        self.request = None;
    }
}

impl<C: KvBackend> Drop for ReleaseGuard<C> {
    fn drop(&mut self) {
        // After a shutdown the client retries on another member, where it may get the lock with this
        // key. A late delete would take the lock away unnoticed.
        if *self.stopping.borrow() {
            return;
        }
        let Some(request) = self.request.take() else { return };
        let backend = self.backend.clone();
        // Without a runtime the server is shutting down. The key is then deleted when its lease
        // expires.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = backend.propose(request, None).await {
                    logging::debug!(error = %error, "failed to delete a waiter's key; it remains until its lease expires");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_etcd_lose_their_code() {
        for status in [
            RequestError::NoLeader.into(),
            RequestError::NotProposed.into(),
            RequestError::Corrupt.into(),
            Status::new(Code::NotFound, "etcdserver: requested lease not found"),
        ] {
            assert_eq!(unknown(status).code, Code::Unknown as u32);
        }
        let rejection = Status::new(Code::ResourceExhausted, "quota: too many keys");
        assert_eq!(unknown(rejection.clone()), rejection);
    }

    #[test]
    fn holder_keys_match_etcd() {
        for (lease, key) in [
            (1, "a/1"),
            (0x694d_7abc_0123_4567, "a/694d7abc01234567"),
            (-26, "a/-1a"),
            (i64::MIN, "a/-8000000000000000"),
        ] {
            assert_eq!(holder_key(b"a/", lease), key);
        }
    }

    #[test]
    fn prefix_end_follows_all_keys_with_the_prefix() {
        assert_eq!(prefix_end(b"a/"), "a0");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
    }
}
