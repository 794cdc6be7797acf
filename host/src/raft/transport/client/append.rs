//! The pipelined stream of entries to one follower.
//!
//! Invariant: once the stream of responses has ended, no further request is taken from openraft. openraft may purge the
//! entries from then on, and needs the lock that its stream of requests holds.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use prost::Message;
use proto::instar::peer as pb;

use super::connection::Connection;
use super::{PeerError, Purpose};
use crate::metrics::{Traffic, member_label, metrics};
use crate::raft::transport::append_acks::Acknowledgements;
use crate::raft::transport::lazy_replication::{Paced, Thrift};
use crate::raft::types::{self, DecodeError, TypeConfig, end_of};

type Results = BoxStream<'static, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Drops a stream that someone else reads. hyper keeps a request's body for as long as flow control holds it up.
struct Owner<S>(Arc<Mutex<Option<S>>>);

impl<S: Stream + Unpin> Owner<S> {
    fn new(inner: S) -> (Self, impl Stream<Item = S::Item> + Unpin) {
        let shared = Arc::new(Mutex::new(Some(inner)));
        let owner = Self(shared.clone());
        let reader = stream::poll_fn(move |cx| {
            let mut inner = shared.lock().unwrap_or_else(PoisonError::into_inner);
            inner.as_mut().map_or(Poll::Ready(None), |inner| inner.poll_next_unpin(cx))
        });
        (owner, reader)
    }
}

impl<S> Drop for Owner<S> {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl Connection {
    /// Ends with an error when the follower stops answering heartbeats, or `retention` resets it.
    pub(super) async fn append_stream<S>(&self, input: S) -> Result<Results, PeerError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Not for longer: openraft postpones its purge until it has an error.
        let reachable = self.state.wait_reachable();
        let reachable = tokio::time::timeout(self.peers.election_timeout / 2, reachable);
        reachable.await.map_err(|_| PeerError::Stalled)?;

        let (peers, state, target) = (self.peers.clone(), self.state.clone(), self.target);
        let mut reset = Box::pin(async move {
            state.wait_append_reset().await;
            peers.disconnect(target, Purpose::Append);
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
        let (peers, target) = (self.peers.clone(), self.target);
        let acknowledgements = Arc::new(Acknowledgements::default());
        let expected = acknowledgements.clone();
        let label = member_label(self.target);
        let to = [label.as_str()];
        let Traffic { sent_bytes, received_bytes } = metrics().peers.traffic(self.target);
        let failures = metrics().peers.sent_failures.with_label_values(&to);
        let thrift = Thrift::new(target, peers.spare_seats.clone());
        let paced = Box::pin(thrift.clone().pace(input));
        let mut requests = paced.map(move |Paced { request, is_unhurried }| {
            let is_answered = expected.expect(end_of(&request), !request.entries.is_empty());
            let mut message = append_request(&request, peers.identity(target));
            message.unanswered = !is_answered;
            message.unhurried = is_unhurried;
            sent_bytes.inc_by(message.encoded_len() as u64);
            message
        });
        // After a failure openraft pauses where it makes a request: a connection is tried only when there is one.
        let Some(first) = requests.next().await else {
            return Ok(Box::pin(stream::empty()));
        };
        let requests = stream::once(std::future::ready(first)).chain(requests);
        let responses =
            self.client(Purpose::Append)?.append(requests).await.map_err(PeerError::from);
        let responses = responses.inspect_err(|_| failures.inc())?.into_inner();
        let results = responses.map(move |response| {
            let response = response.inspect_err(|_| failures.inc()).map_err(PeerError::from)?;
            received_bytes.inc_by(response.encoded_len() as u64);
            Ok(append_result(response).map_err(PeerError::from)?)
        });
        let flushes = self.flushes.clone();
        let told = results.filter(move |result| {
            let tell = match result {
                Ok(Ok(matching)) => {
                    flushes.acknowledged(*matching);
                    thrift.acknowledged(*matching);
                    acknowledgements.settle(*matching)
                }
                _ => true,
            };
            std::future::ready(tell)
        });
        Ok(Box::pin(told))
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
        unanswered: false,
        unhurried: false,
        heartbeat: false,
    }
}

pub(super) fn append_result(
    response: pb::AppendResponse,
) -> Result<StreamAppendResult<TypeConfig>, DecodeError> {
    use pb::append_response::Result as Answer;
    Ok(match response.result.ok_or(DecodeError::Missing("result"))? {
        Answer::Appended(appended) => Ok(types::optional_log_id_from_pb(appended.log_id)?),
        Answer::Conflict(log_id) => {
            Err(StreamAppendError::Conflict(types::log_id_from_pb(log_id)?))
        }
        Answer::HigherVote(vote) => {
            Err(StreamAppendError::HigherVote(types::vote_from_pb(Some(vote))?))
        }
    })
}
