//! What Lock and Election are built on: etcd's `concurrency` package (client/v3/concurrency), which is a client like any
//! other, inside the server. Each holder or candidate has a key of its own below a common prefix, bound to its lease; the
//! one whose key was created first owns the prefix.
//!
//! Errors reach clients as etcd sends them: what the inner client was told, without its code.

use std::sync::Arc;

use bytes::Bytes;
use instar_config::logging;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::instar::kv::KeyRange;
use proto::instar::kv::auth_check::Right;
use proto::mvccpb::KeyValue;
use proto::{etcdserverpb as pb, prefix_end};

use super::quota;
use crate::api::auth::identity::{self, Asker, Caller};
use crate::api::backend::Backend;
use crate::api::grpc::Service;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::wire::{self, EtcdRequest};
use crate::apply::WatchEvent;
use crate::runtime::Route;
use crate::watch::{WatchMessage, WatchRequest, WatchStream};

/// The lease of a holder that brings none, in seconds; etcd's. Nobody renews it.
const SESSION_TTL_S: i64 = 60;

/// The server as its own client, on behalf of one of its clients: who that is, is found out anew for each request, since it
/// may wait for long.
pub(crate) struct Inner<'a, C> {
    pub(crate) service: &'a Service<C>,
    pub(crate) caller: Caller<'a>,
}

/// An answer, and the revision of its header.
pub(crate) struct Answer<T> {
    pub(crate) revision: u64,
    pub(crate) message: T,
}

fn unknown(status: Status) -> Status {
    Status::new(Code::Unknown, status.message)
}

impl<C: Backend> Inner<'_, C> {
    async fn request<T: Message + Default>(
        &self,
        kind: EtcdRequest,
        message: &impl Message,
    ) -> Result<Answer<T>, Status> {
        let answer = self.request_with_code(kind, message).await;
        let (revision, body) = answer.map_err(unknown)?;
        let message = T::decode(body)
            .map_err(|error| Status::new(Code::Unknown, format!("instar: {error}")))?;
        Ok(Answer { revision, message })
    }

    async fn request_with_code(
        &self,
        kind: EtcdRequest,
        message: &impl Message,
    ) -> Result<(u64, Bytes), Status> {
        let settings = &self.service.settings;
        let coordinator = &self.service.coordinator;
        let message = Bytes::from(message.encode_to_vec());
        quota::check(self.service, kind, &message).await?;
        let bytes = wire::raft_request_bytes(kind, message.len(), settings.member_id);
        if bytes > settings.max_request_bytes as usize {
            return Err(Status::new(Code::InvalidArgument, "etcdserver: request is too large"));
        }
        let request = wire::etcd_request(kind, &message);
        let admission = coordinator.admit(&request)?;
        if admission.route == Route::Write {
            let proposed = coordinator.propose(self.ask(request).await?).await?;
            return Ok((proposed.revision, proposed.body));
        }
        if admission.route == Route::Read {
            coordinator.read_index().await?;
        }
        // Thousands may wait for one lock, and all look at once who is next. It fails only if the semaphore is closed.
        let _turn = match admission.heavy {
            true => self.service.own_queries.acquire().await.ok(),
            false => None,
        };
        let answered = coordinator.query(self.ask(request).await?, admission.heavy).await?;
        Ok((answered.revision, answered.body))
    }

    /// A request as the client makes it.
    async fn ask(&self, request: Bytes) -> Result<Bytes, Status> {
        Ok(identity::asker(self.service, self.caller).await?.ask(request))
    }

    pub(crate) async fn range(
        &self,
        range: pb::RangeRequest,
    ) -> Result<Answer<pb::RangeResponse>, Status> {
        self.request(EtcdRequest::Range, &range).await
    }

    pub(crate) async fn txn(&self, txn: pb::TxnRequest) -> Result<Answer<pb::TxnResponse>, Status> {
        self.request(EtcdRequest::Txn, &txn).await
    }

    pub(crate) async fn delete(
        &self,
        key: Bytes,
    ) -> Result<Answer<pb::DeleteRangeResponse>, Status> {
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        self.request(EtcdRequest::DeleteRange, &delete).await
    }

    /// The lease of a holder: the one that it brings, or a new one.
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
        let granted: Answer<pb::LeaseGrantResponse> =
            self.request(EtcdRequest::LeaseGrant, &grant).await?;
        Ok(granted.message.id)
    }

    /// Waits until no key below the prefix is left that was created up to this revision.
    ///
    /// It looks at the youngest of them only, so that of many who wait few are woken by what does not concern them.
    pub(crate) async fn wait_deletes(
        &self,
        prefix: &[u8],
        most_create_revision: i64,
    ) -> Result<(), Status> {
        loop {
            let range = pb::RangeRequest {
                max_create_revision: most_create_revision,
                ..first_or_last(prefix, SortOrder::Descend)
            };
            let before = self.range(range).await?;
            let Some(youngest) = before.message.kvs.into_iter().next() else { return Ok(()) };
            let watch = self.watch(WatchRequest {
                key: youngest.key,
                start_revision: before.revision as i64 + 1,
                no_put: true,
                ..WatchRequest::default()
            });
            let watch = watch.await?;
            // If what has happened since is compacted, it is time to look again, too.
            watch.next().await?;
        }
    }

    /// Watches as a client would.
    pub(crate) async fn watch(&self, request: WatchRequest) -> Result<Watching<'_, C>, Status> {
        let keys = KeyRange { key: request.key.clone(), range_end: request.range_end.clone() };
        identity::require(self.service, self.caller, Right::Read(keys)).await.map_err(unknown)?;
        let coordinator = &*self.service.coordinator;
        let stream = coordinator.watches().open();
        stream.create(&request);
        Ok(Watching { coordinator, stream })
    }
}

/// A watch of the server's own.
pub(crate) struct Watching<'a, C> {
    coordinator: &'a C,
    stream: WatchStream<'a>,
}

/// Events that were told at once, and the revision of their header.
pub(crate) struct Told {
    pub(crate) revision: u64,
    pub(crate) events: Arc<[Arc<WatchEvent>]>,
}

impl<C: Backend> Watching<'_, C> {
    /// The next events; none if they are compacted.
    pub(crate) async fn next(&self) -> Result<Option<Told>, Status> {
        tokio::select! {
            told = self.told() => told,
            error = self.coordinator.out_of_service() => Err(error.into()),
        }
    }

    async fn told(&self) -> Result<Option<Told>, Status> {
        loop {
            match self.stream.pop() {
                None => self.stream.ready().await,
                Some(WatchMessage::Events { revision, events, .. }) => {
                    return Ok(Some(Told { revision: revision as u64, events }));
                }
                Some(WatchMessage::Compacted { .. }) => return Ok(None),
                Some(WatchMessage::Refused { reason, .. }) => {
                    return Err(Status::new(Code::Unknown, reason));
                }
                Some(
                    WatchMessage::Created { .. }
                    | WatchMessage::Canceled { .. }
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

/// The oldest (ascending) or the youngest (descending) key below a prefix.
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

/// Whether a key was created in this revision; 0: whether there is none.
pub(crate) fn created_in(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// The keys that one of a transaction's ranges found.
pub(crate) fn found(txn: &pb::TxnResponse, at: usize) -> &[KeyValue] {
    use proto::etcdserverpb::response_op::Response;
    match txn.responses.get(at).and_then(|op| op.response.as_ref()) {
        Some(Response::ResponseRange(range)) => &range.kvs,
        _ => &[],
    }
}

/// Takes a claim back when its call ends before it was met, whether it failed or its client has gone away.
pub(crate) struct Withdrawal<C: Backend> {
    coordinator: Arc<C>,
    request: Option<Bytes>,
}

impl<C: Backend> Withdrawal<C> {
    pub(crate) fn new(service: &Service<C>, kind: EtcdRequest, message: &impl Message) -> Self {
        // Whoever made the claim was permitted to, and it is no loss to anybody that it goes.
        let request = Asker::host().ask(wire::etcd_request(kind, &message.encode_to_vec()));
        Self { coordinator: service.coordinator.clone(), request: Some(request) }
    }

    /// The claim is met: it stays.
    pub(crate) fn forget(mut self) {
        self.request = None;
    }
}

impl<C: Backend> Drop for Withdrawal<C> {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else { return };
        let coordinator = self.coordinator.clone();
        // Without a runtime the server is ending; then the lease takes the claim back.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = coordinator.propose(request).await {
                    logging::debug!(error = %error, "a claim is left to its lease");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcds_clients() {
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
    fn the_end_of_a_prefix_is_behind_all_that_begin_with_it() {
        assert_eq!(prefix_end(b"a/"), "a0");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
    }
}
