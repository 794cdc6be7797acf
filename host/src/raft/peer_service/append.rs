//! The follower's side of replication: streams of entries, and streams of heartbeats.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use futures_util::{Stream, StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use prost::Message;
use proto::instar::peer as pb;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::{Answers, PeerService, invalid, stopped};
use crate::metrics::metrics;
use crate::raft::election::driver::Elections;
use crate::raft::types::{self, DecodeError, TypeConfig};

/// Reports the end of a stream, whichever way it ends.
struct OpenStream(Arc<Elections>);

impl OpenStream {
    fn elections(&self) -> &Elections {
        &self.0
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.stream_closed();
    }
}

impl PeerService {
    pub(super) async fn serve_appends(
        &self,
        mut messages: Streaming<pb::AppendRequest>,
    ) -> Result<Answers<pb::AppendResponse>, Status> {
        let Some(first) = messages.message().await? else { return Ok(Box::pin(stream::empty())) };
        self.admit(first.identity.as_ref())?;
        let (is_heartbeat, open) = (first.heartbeat, OpenStream(self.elections.clone()));
        let messages = stream::once(std::future::ready(Ok(first))).chain(messages);
        Ok(match is_heartbeat {
            true => self.answer_heartbeats(messages, open),
            false => self.append_entries(messages, open),
        })
    }

    fn answer_heartbeats(
        &self,
        messages: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
        open: OpenStream,
    ) -> Answers<pb::AppendResponse> {
        let (doorkeeper, heartbeats) = (self.doorkeeper(), self.heartbeats.clone());
        let (progress, log_pace) = (self.progress.clone(), self.log_pace.clone());
        Box::pin(messages.map(move |message| {
            let message = message?;
            let traffic = metrics().peers.traffic(doorkeeper.admit(message.identity.as_ref())?);
            traffic.received_bytes.inc_by(message.encoded_len() as u64);
            let request = append_request(message).map_err(invalid)?;
            let result = match open.elections().heard_leader(request.vote) {
                Ok(()) => Ok(heartbeats.accept(&request)),
                Err(higher) => Err(StreamAppendError::HigherVote(higher)),
            };
            // Otherwise the leader would count on this member, and might transfer leadership to it.
            if let Some(stall) = progress.disk.stall() {
                return Err(Status::unavailable(stall.as_str()));
            }
            let response =
                pb::AppendResponse { log_busy: log_pace.queued() > 0, ..append_response(result) };
            traffic.sent_bytes.inc_by(response.encoded_len() as u64);
            Ok(response)
        }))
    }

    /// Requests go into openraft's own pipeline, which answers all of them; the first one that is refused ends the stream.
    fn append_entries(
        &self,
        messages: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
        open: OpenStream,
    ) -> Answers<pb::AppendResponse> {
        let doorkeeper = self.doorkeeper();
        let log_pace = self.log_pace.clone();
        let (refusals, mut refused) = mpsc::channel(1);
        // Known with the first message: all are of one member.
        let traffic = Arc::new(OnceLock::new());
        let sent = traffic.clone();
        let unanswered = Arc::new(Mutex::new(VecDeque::new()));
        let answering = unanswered.clone();
        let requests = messages.map(move |message| {
            let message = message?;
            let from = doorkeeper.admit(message.identity.as_ref())?;
            let traffic = traffic.get_or_init(|| metrics().peers.traffic(from));
            traffic.received_bytes.inc_by(message.encoded_len() as u64);
            unanswered.lock().unwrap_or_else(PoisonError::into_inner).push_back(message.unanswered);
            let is_unhurried = message.unhurried;
            let request = append_request(message).map_err(invalid)?;
            // A stale leader gets the higher vote from openraft, in its turn among the responses.
            open.elections().heard_leader(request.vote).ok();
            match request.entries.last() {
                Some(last) if is_unhurried => log_pace.expect_unhurried(last.log_id.index),
                Some(_) => {}
                // It is answered when all before it is on disk. The heartbeats of older leaders come this way.
                None => log_pace.hurry(),
            }
            Ok(request)
        });
        let admitted = requests.scan(refusals, |refusals, request| {
            let request = match request {
                Ok(request) => Some(request),
                Err(status) => {
                    // The channel has room for the one refusal that ends the stream.
                    drop(refusals.try_send(status));
                    None
                }
            };
            std::future::ready(request)
        });
        let results = self.raft.stream_append(admitted).filter_map(move |result| {
            let mut answering = answering.lock().unwrap_or_else(PoisonError::into_inner);
            let is_wanted = answering.pop_front() != Some(true) || !matches!(result, Ok(Ok(_)));
            let answer = is_wanted.then(|| result.map(append_response).map_err(stopped));
            if let (Some(Ok(answer)), Some(traffic)) = (&answer, sent.get()) {
                traffic.sent_bytes.inc_by(answer.encoded_len() as u64);
            }
            std::future::ready(answer)
        });
        let refusal = async move { refused.recv().await.map(Err) };
        let last = stream::once(refusal).filter_map(std::future::ready);
        Box::pin(results.chain(last))
    }
}

fn append_request(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, DecodeError> {
    Ok(AppendEntriesRequest {
        vote: types::vote_from_pb(request.vote)?,
        prev_log_id: types::optional_log_id_from_pb(request.previous)?,
        entries: request.entries.into_iter().map(types::entry_from_pb).collect::<Result<_, _>>()?,
        leader_commit: types::optional_log_id_from_pb(request.leader_commit)?,
    })
}

fn append_response(result: StreamAppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::{Appended, Result as Answer};
    let answer = match result {
        Ok(log_id) => {
            Answer::Appended(Appended { log_id: log_id.as_ref().map(types::log_id_to_pb) })
        }
        Err(StreamAppendError::Conflict(log_id)) => Answer::Conflict(types::log_id_to_pb(&log_id)),
        Err(StreamAppendError::HigherVote(vote)) => Answer::HigherVote(types::vote_to_pb(&vote)),
    };
    pb::AppendResponse { result: Some(answer), log_busy: false }
}
