//! The follower's side of replication: serves streams of entries and streams of heartbeats.

use std::sync::{Arc, OnceLock};

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use instar_metrics::metrics;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use prost::Message;
use proto::instar::peer as pb;
use proto::instar::v1::ServingState;
use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};

use super::disk_space;
use super::heartbeats::Heartbeats;
use super::identity::IdentityCheck;
use super::inflow::{Inflow, ReadCounter, Responses};
use super::response::{ResponseStream, invalid, stopped};
use crate::election::driver::Elections;
use crate::log::lost_entries;
use crate::log::store::LogStore;
use crate::log::sync_scheduler::SyncScheduler;
use crate::state_machine::Raft;
use crate::status::{LeaderReport, MemberStatus};
use crate::transport::client::Peers;
use crate::transport::client::append::CARRIES_ENTRIES;
use crate::transport::snapshot::Received;
use crate::types::{self, DecodeError, LogId, TypeConfig};

/// Notifies the election driver when a stream ends for any reason.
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

/// Serves the `Append` RPC.
pub struct AppendService {
    raft: Raft,
    identity_check: IdentityCheck,
    elections: Arc<Elections>,
    heartbeats: Heartbeats,
    peers: Arc<Peers>,
    log: LogStore,
    sync_scheduler: Arc<SyncScheduler>,
    inflow: Arc<Inflow>,
}

impl AppendService {
    /// Must be called on the Raft runtime.
    pub fn new(
        raft: Raft,
        identity_check: IdentityCheck,
        elections: Arc<Elections>,
        peers: Arc<Peers>,
        log: LogStore,
        sync_scheduler: Arc<SyncScheduler>,
    ) -> Self {
        let heartbeats = Heartbeats::start(raft.clone(), peers.status().exit.clone());
        let inflow = Arc::default();
        Self { raft, identity_check, elections, heartbeats, peers, log, sync_scheduler, inflow }
    }

    pub async fn serve(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<ResponseStream<pb::AppendResponse>, Status> {
        let responses = Arc::default();
        if request.metadata().contains_key(CARRIES_ENTRIES)
            && let Some(connection) = request.extensions().get::<ReadCounter>()
        {
            self.inflow.set_stream(connection, &responses);
        }
        let mut messages = request.into_inner();
        let Some(first) = messages.message().await? else { return Ok(Box::pin(stream::empty())) };
        self.identity_check.admit(first.identity.as_ref())?;
        let is_heartbeat = first.heartbeat;
        let open = OpenStream(self.elections.clone());
        let messages = stream::once(std::future::ready(Ok(first))).chain(messages);
        Ok(if is_heartbeat {
            self.serve_heartbeats(messages, open)
        } else {
            self.append_entries(messages, open, responses)
        })
    }

    fn serve_heartbeats(
        &self,
        messages: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
        open: OpenStream,
    ) -> ResponseStream<pb::AppendResponse> {
        let identity_check = self.identity_check.clone();
        let heartbeats = self.heartbeats.clone();
        let peers = self.peers.clone();
        let sync_scheduler = self.sync_scheduler.clone();
        let inflow = self.inflow.clone();
        let log = self.log.clone();
        Box::pin(messages.map(move |message| {
            let message = message?;
            let from = identity_check.admit(message.identity.as_ref())?;
            let traffic = metrics().peers.traffic(from);
            traffic.received_bytes.inc_by(message.encoded_len() as u64);
            let (room_bytes, report) = (message.room_bytes, leader_report(&message));
            peers.status().clock.observe_peer(message.time_ms, message.clock_since_term);
            let request = append_request(message).map_err(invalid)?;
            let result = match open.elections().heard_leader(request.vote) {
                Ok(()) => {
                    check_has_committed(&log, peers.status(), &request)?;
                    peers.status().clock.observe_term(request.vote.leader_id.term);
                    peers.status().room.set_reported(room_bytes);
                    peers.status().service.follow(Some(report));
                    Ok(heartbeats.accept(&request))
                }
                Err(higher) => Err(AppendError::HigherVote(higher)),
            };
            let serving = peers.status().service.serving();
            // This member cannot store a vote, so it must not keep a leader in office either.
            if serving.state == ServingState::DiskStalled {
                return Err(Status::unavailable(&*serving.reason.unwrap_or_default()));
            }
            let (inflow, clock) = (inflow.report(), peers.status().clock.read());
            let response = pb::AppendResponse {
                log_busy: sync_scheduler.queued() > 0,
                needs_tunnel: result.is_ok() && peers.follow(from),
                room_bytes: Some(disk_space::room_bytes(&log, peers.status())),
                serving: serving.state.into(),
                append_bytes: inflow.append_bytes,
                acknowledged_index: inflow.acknowledged_index,
                time_ms: clock.time_ms,
                clock_since_term: clock.since_term,
                ..append_response(result)
            };
            traffic.sent_bytes.inc_by(response.encoded_len() as u64);
            Ok(response)
        }))
    }

    /// Fails if a state of the current leader's lacks an entry that is committed here.
    pub fn check_snapshot(&self, received: &Received) -> Result<(), Status> {
        let last = received.snapshot.meta.last_log_id;
        let ids = received.first_entries.iter().copied().chain(last);
        lost_entries::check(&self.log, self.peers.status(), ids, last.map_or(0, |id| id.index))
    }

    /// Feeds requests into openraft's pipeline, which responds to each of them. The first rejected
    /// request ends the stream.
    fn append_entries(
        &self,
        messages: impl Stream<Item = Result<pb::AppendRequest, Status>> + Send + 'static,
        open: OpenStream,
        responses: Arc<Mutex<Responses>>,
    ) -> ResponseStream<pb::AppendResponse> {
        let identity_check = self.identity_check.clone();
        let sync_scheduler = self.sync_scheduler.clone();
        let (rejections, mut rejected) = mpsc::channel(1);
        // Set by the first message: all messages come from the same member.
        let traffic = Arc::new(OnceLock::new());
        let sent = traffic.clone();
        let awaited = responses.clone();
        let messages =
            messages.inspect_ok(move |it| awaited.lock().unanswered.push_back(it.unanswered));
        let (log, status) = (self.log.clone(), self.peers.status().clone());
        let requests =
            disk_space::admitted(messages, log.clone(), status.clone()).map(move |message| {
                let message = message?;
                let from = identity_check.admit(message.identity.as_ref())?;
                let traffic = traffic.get_or_init(|| metrics().peers.traffic(from));
                traffic.received_bytes.inc_by(message.encoded_len() as u64);
                let is_deferrable = message.unhurried;
                let request = append_request(message).map_err(invalid)?;
                // A stale leader receives the higher vote from openraft, in response order.
                if open.elections().heard_leader(request.vote).is_ok() {
                    check_has_committed(&log, &status, &request)?;
                }
                match request.entries.last() {
                    Some(last) if is_deferrable => {
                        sync_scheduler.expect_deferrable(last.log_id.index)
                    }
                    Some(_) => {}
                    // An empty request gets its response only when all earlier entries are on disk.
                    // Older leaders send their heartbeats this way.
                    None => sync_scheduler.flush_now(),
                }
                Ok(request)
            });
        let admitted = requests.scan(rejections, |rejections, request| {
            let request = match request {
                Ok(request) => Some(request),
                Err(status) => {
                    // The channel has room for the one rejection that ends the stream.
                    drop(rejections.try_send(status));
                    None
                }
            };
            std::future::ready(request)
        });
        let results = self.raft.stream_append(admitted).filter_map(move |result| {
            let mut responses = responses.lock();
            let is_wanted =
                responses.unanswered.pop_front() != Some(true) || !matches!(result, Ok(Ok(_)));
            if is_wanted && let Ok(Ok(Some(last))) = &result {
                responses.acknowledged_index = last.index;
            }
            let response = is_wanted.then(|| result.map(append_response).map_err(stopped));
            if let (Some(Ok(response)), Some(traffic)) = (&response, sent.get()) {
                traffic.sent_bytes.inc_by(response.encoded_len() as u64);
            }
            std::future::ready(response)
        });
        let rejection = async move { rejected.recv().await.map(Err) };
        let last = stream::once(rejection).filter_map(std::future::ready);
        Box::pin(results.chain(last))
    }
}

/// Fails if the current leader's request shows that it lacks an entry that is committed here.
fn check_has_committed(
    log: &LogStore,
    status: &MemberStatus,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), Status> {
    let AppendEntriesRequest { prev_log_id, entries, leader_commit, .. } = request;
    let ids = entries.iter().map(|entry| entry.log_id).chain(*prev_log_id).chain(*leader_commit);
    lost_entries::check(log, status, ids, leader_commit.map_or(0, |id| id.index))
}

fn leader_report(heartbeat: &pb::AppendRequest) -> LeaderReport {
    if !heartbeat.serving().is_healthy() || heartbeat.room_bytes == Some(0) {
        LeaderReport::DoesNotServe
    } else if heartbeat.misses_entries {
        LeaderReport::ServesWithoutThisMember
    } else {
        LeaderReport::Serves
    }
}

/// Decodes a request. Rejects what openraft checks for in debug builds only, or not at all: gaps,
/// falling terms, and an index without a successor.
pub fn append_request(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, DecodeError> {
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: types::vote_from_pb(request.vote)?,
        prev_log_id: types::optional_log_id_from_pb(request.previous)?,
        entries: request.entries.into_iter().map(types::entry_from_pb).collect::<Result<_, _>>()?,
        leader_commit: types::optional_log_id_from_pb(request.leader_commit)?,
    };
    let after = |id: LogId| {
        id.index
            .checked_add(1)
            .map(|next| (id.leader_id.term, next))
            .ok_or(DecodeError::Gap(id.index))
    };
    let (mut term, mut index) = request.prev_log_id.map_or(Ok((0, 0)), after)?;
    for entry in &request.entries {
        if entry.log_id.index != index || entry.log_id.leader_id.term < term {
            return Err(DecodeError::Gap(entry.log_id.index));
        }
        (term, index) = after(entry.log_id)?;
    }
    Ok(request)
}

pub fn append_response(result: AppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::{Appended, Result as Outcome};
    let response = match result {
        Ok(log_id) => {
            Outcome::Appended(Appended { log_id: log_id.as_ref().map(types::log_id_to_pb) })
        }
        Err(AppendError::Conflict { log_id, .. }) => {
            Outcome::Conflict(types::log_id_to_pb(&log_id))
        }
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(types::vote_to_pb(&vote)),
    };
    pb::AppendResponse { result: Some(response), ..pb::AppendResponse::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, LeaderId, Vote};

    fn is_accepted(previous: Option<u64>, indices: &[u64]) -> bool {
        let id = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        let entry = |index: &u64| types::command_entry(id(*index), Command::default());
        let request = pb::AppendRequest {
            vote: Some(types::vote_to_pb(&Vote::new_committed(1, 1))),
            previous: previous.map(|index| types::log_id_to_pb(&id(index))),
            entries: indices.iter().map(|index| types::entry_to_pb(&entry(index))).collect(),
            ..pb::AppendRequest::default()
        };
        append_request(request).is_ok()
    }

    #[test]
    fn entries_must_be_contiguous() {
        assert!(is_accepted(None, &[0, 1]));
        assert!(is_accepted(Some(4), &[5, 6]));
        assert!(is_accepted(Some(4), &[]));
        assert!(!is_accepted(None, &[1]));
        assert!(!is_accepted(Some(4), &[6]));
        assert!(!is_accepted(Some(4), &[5, 7]));
        assert!(!is_accepted(Some(u64::MAX), &[0]));
        assert!(!is_accepted(Some(u64::MAX), &[]));
        assert!(!is_accepted(Some(u64::MAX - 1), &[u64::MAX]));
    }

    #[test]
    fn each_set_of_voters_must_have_one() {
        for (sets, is_valid) in
            [(vec![vec![1]], true), (vec![], false), (vec![vec![], vec![1]], false)]
        {
            let sets = sets.into_iter().map(|ids| ids.into_iter().collect()).collect();
            let membership = types::Membership::new_with_defaults(sets, [1]);
            let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: 0 };
            let entry =
                types::Entry { log_id, payload: openraft::EntryPayload::Membership(membership) };
            let request = pb::AppendRequest {
                vote: Some(types::vote_to_pb(&Vote::new_committed(1, 1))),
                entries: vec![types::entry_to_pb(&entry)],
                ..pb::AppendRequest::default()
            };
            assert_eq!(append_request(request).is_ok(), is_valid, "{entry:?}");
        }
    }
}
