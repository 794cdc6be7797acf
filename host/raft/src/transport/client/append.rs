//! The pipelined stream of entries to one follower.
//!
//! Invariant: once the response stream has ended, no further request is taken from openraft's request stream.
//! From then on openraft may purge the entries that such a request would read, and it needs a lock that the
//! request stream holds.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::{Stream, StreamExt, stream};
use instar_metrics::{Traffic, member_label, metrics};
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use prost::Message;
use proto::instar::peer as pb;
use tonic::metadata::MetadataValue;

use super::connection::Connection;
use super::{PeerError, Purpose};
use crate::transport::lazy_replication::{LazyReplication, Paced};
use crate::types::{self, DecodeError, TypeConfig};

/// The metadata that marks a stream of entries, as opposed to one of heartbeats.
pub(crate) const CARRIES_ENTRIES: &str = "instar-entries";

type Results = BoxStream<'static, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Drops a stream that another task reads. hyper would keep a request body for as long as flow
/// control blocks it.
struct Owner<S>(Arc<Mutex<Option<S>>>);

impl<S: Stream + Unpin> Owner<S> {
    fn new(inner: S) -> (Self, impl Stream<Item = S::Item> + Unpin) {
        let shared = Arc::new(Mutex::new(Some(inner)));
        let owner = Self(shared.clone());
        let reader = stream::poll_fn(move |cx| {
            let mut inner = shared.lock();
            inner.as_mut().map_or(Poll::Ready(None), |inner| inner.poll_next_unpin(cx))
        });
        (owner, reader)
    }
}

impl<S> Drop for Owner<S> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

impl Connection {
    /// Opens the stream. It ends with an error if the follower stops responding to heartbeats, or
    /// if `delivery` or `retention` resets it.
    pub(super) async fn append_stream<S>(&self, input: S) -> Result<Results, PeerError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Do not wait longer: openraft postpones its purge until it gets an error.
        let reachable = self.state.wait_reachable();
        let reachable = tokio::time::timeout(self.peers.election_timeout() / 2, reachable);
        reachable.await.map_err(|_| PeerError::Stalled)?;

        let peers = self.peers.clone();
        let state = self.state.clone();
        let target = self.target;
        let mut reset = Box::pin(async move {
            state.wait_append_reset().await;
            peers.link(target).disconnect(Purpose::Append);
            PeerError::Stalled
        });
        let (owner, input) = Owner::new(input);
        let mut results = tokio::select! {
            opened = self.open_append_stream(input) => opened?,
            error = &mut reset => return Err(error),
        };
        let mut open = Some((owner, reset));
        Ok(Box::pin(stream::poll_fn(move |cx| {
            let Some((_, reset)) = &mut open else { return Poll::Ready(None) };
            if let Poll::Ready(result) = results.poll_next_unpin(cx) {
                return Poll::Ready(result);
            }
            let error = std::task::ready!(Pin::new(reset).poll(cx));
            open = None;
            Poll::Ready(Some(Err(error.into())))
        })))
    }

    async fn open_append_stream<S>(&self, input: S) -> Result<Results, PeerError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let (peers, state) = (self.peers.clone(), self.state.clone());
        let target = self.target;
        let label = member_label(self.target);
        let to = [label.as_str()];
        let Traffic { sent_bytes, received_bytes } = metrics().peers.traffic(self.target);
        let failures = metrics().peers.sent_failures.with_label_values(&to);
        let lazy = LazyReplication::new(target, peers.lazy_permits.clone());
        let paced = Box::pin(lazy.clone().pace(input));
        let mut requests =
            paced.enumerate().map(move |(number, Paced { request, is_deferrable })| {
                let mut message = append_request(&request, peers.identity(target));
                // An empty request only carries a commit index. For a single put, omitting its response
                // saves a third of the messages. openraft backs off if a stream gets none at all.
                message.unanswered = request.entries.is_empty() && number > 0;
                message.unhurried = is_deferrable;
                let last = request.entries.last().map(|it| it.log_id).or(request.prev_log_id);
                state.delivery().note_sent(last.map_or(0, |it| it.index));
                sent_bytes.inc_by(message.encoded_len() as u64);
                message
            });
        // After a failure, openraft backs off before producing a request, so connect only once
        // there is one.
        let Some(first) = requests.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        let mut requests = tonic::Request::new(stream::once(ready(first)).chain(requests));
        requests.metadata_mut().insert(CARRIES_ENTRIES, MetadataValue::from_static("1"));
        self.state.delivery().begin_dial();
        let client = self.client(Purpose::Append).await;
        self.state.delivery().end_dial(client.is_err());
        let mut client = client.inspect_err(|_| failures.inc())?;
        let responses = client.append(requests).await.map_err(PeerError::from);
        let responses = responses.inspect_err(|_| failures.inc())?.into_inner();
        let (flushes, state) = (self.flushes.clone(), self.state.clone());
        Ok(Box::pin(responses.map(move |response| {
            let response = response.inspect_err(|_| failures.inc()).map_err(PeerError::from)?;
            received_bytes.inc_by(response.encoded_len() as u64);
            let result = append_result(response).map_err(PeerError::from)?;
            if let Ok(matching) = result {
                flushes.acknowledged(matching);
                lazy.acknowledged(matching);
            } else {
                state.delivery().note_rejected();
            }
            Ok(result)
        })))
    }
}

pub(super) fn append_request(
    request: &AppendEntriesRequest<TypeConfig>,
    identity: pb::Identity,
) -> pb::AppendRequest {
    pb::AppendRequest {
        identity: Some(identity),
        vote: Some(types::vote_to_pb(&request.vote)),
        previous: request.prev_log_id.as_ref().map(types::log_id_to_pb),
        entries: request.entries.iter().map(types::entry_to_pb).collect(),
        leader_commit: request.leader_commit.as_ref().map(types::log_id_to_pb),
        ..pb::AppendRequest::default()
    }
}

pub fn append_result(
    response: pb::AppendResponse,
) -> Result<AppendResult<TypeConfig>, DecodeError> {
    use pb::append_response::Result as Outcome;
    Ok(match response.result.ok_or(DecodeError::Missing("result"))? {
        Outcome::Appended(appended) => Ok(types::optional_log_id_from_pb(appended.log_id)?),
        Outcome::Conflict(log_id) => {
            Err(AppendError::Conflict { log_id: types::log_id_from_pb(log_id)?, hint: None })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(types::vote_from_pb(Some(vote))?)),
    })
}
