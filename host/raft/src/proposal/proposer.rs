//! Appends proposals to the log if this member leads, and forwards them to the leader otherwise.
//!
//! Invariants:
//! - No command is applied twice. It is retried only while it is certain that no log has it. Once a
//!   peer may have accepted it, its waiter gets either the outcome from the apply thread or an
//!   error that means "outcome unknown".
//! - No command outlives its waiter. It is never proposed after its deadline, and is not retried
//!   once its client is gone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use instar_env::{Bug, RarePath, tunable};
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::{WriteOption, WriteResult};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::batcher::{Batcher, InFlightBatch};
use super::log_space::{LogClaim, LogSpace};
use super::retry_queue::RetryQueue;
use crate::clock::wall_time_ms;
use crate::error::ProposeError;
use crate::handle::RaftHandles;
use crate::limits;
use crate::state_machine::Raft;
use crate::status::MemberStatus;
use crate::transport::client::Peers;
use crate::types::{self, Command, Proposal, TypeConfig};

/// How often a stopping member checks whether it still holds proposals.
const DRAIN_POLL: Duration = Duration::from_millis(2);

/// Why a command failed after it was passed to openraft or to the leader.
#[derive(Debug)]
pub enum Failure {
    /// No log has it, so it can be retried.
    NotAccepted(Proposal),
    /// It was in this member's log until another leader's entries replaced it. It may have been
    /// committed first.
    Unknown(Command),
}

impl Failure {
    /// Returns `None` on success, because the apply thread delivers the outcome.
    fn from_write(proposal: Proposal, result: WriteResult<TypeConfig>) -> Option<Self> {
        match result {
            Ok(_) => None,
            Err(ClientWriteError::ForwardToLeader(_)) => Some(Self::NotAccepted(proposal)),
            Err(_) => Some(Self::Unknown(proposal.command)),
        }
    }
}

/// The proposing task. Runs on the Raft runtime.
pub struct Proposer<R> {
    raft: Raft,
    peers: Arc<Peers>,
    status: Arc<MemberStatus>,
    handles: Arc<RaftHandles<R>>,
    /// Proposing pauses after this long without contact with the leader (on the leader, with a
    /// quorum).
    leader_timeout: Duration,
    log_space: LogSpace,
}

impl<R: Send + 'static> Proposer<R> {
    pub fn new(raft: Raft, peers: Arc<Peers>, handles: Arc<RaftHandles<R>>) -> Self {
        let status = peers.status().clone();
        let leader_timeout = peers.election_timeout() * 2;
        let log_space = LogSpace::new(status.budget.clone());
        Self { raft, peers, status, handles, leader_timeout, log_space }
    }

    /// Runs until every sender of proposals is gone. A request on `drains` completes once no
    /// proposal is held here.
    pub async fn run(
        self,
        mut proposals: mpsc::Receiver<Vec<Proposal>>,
        mut drains: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        // Bounded in effect: each failure has a waiter on some member, and every client runtime
        // limits its waiters (`Waiters::is_full`).
        let (failures, mut failed) = mpsc::unbounded_channel();
        let forwards = Arc::new(Semaphore::new(tunable!(limits::FORWARDED_BATCHES)));
        let mut retries = RetryQueue::default();
        let mut batcher = Batcher::default();
        let mut drain: Option<oneshot::Sender<()>> = None;
        loop {
            let is_idle = proposals.is_empty() && failed.is_empty() && retries.is_empty();
            if is_idle
                && batcher.is_empty()
                && let Some(drained) = drain.take()
            {
                // The caller may have timed out.
                let _ = drained.send(());
            }
            let mut received = Vec::new();
            let mut failures_now = Vec::new();
            tokio::select! {
                proposed = proposals.recv() => match proposed {
                    Some(proposed) => received = proposed,
                    None => return,
                },
                Some(failure) = failed.recv() => failures_now.push(failure),
                () = retries.retry_due() => {
                    received = retries.take();
                    received.retain(|proposal| !self.handles.forget_if_abandoned(proposal.command.origin));
                }
                () = batcher.changed() => {}
                Some(request) = drains.recv() => drain = Some(request),
                () = async { tokio::time::sleep(DRAIN_POLL).await }, if drain.is_some() => {}
            }
            while let Ok(more) = proposals.try_recv() {
                received.extend(more);
            }
            while let Ok(failure) = failed.try_recv() {
                failures_now.push(failure);
            }
            let now = Instant::now();
            if !failures_now.is_empty() {
                self.queue_retries(self.retryable(failures_now), &mut retries, now);
            }
            batcher.add(received, now);
            let Some(mut batch) = batcher.take(now) else { continue };
            batch.retain(|proposal| proposal.deadline > now);
            let in_flight = batcher.sent(batch.len() - self.status.background.count(&batch));
            let unsent = self.route(batch, in_flight, &failures, &forwards).await;
            self.queue_retries(unsent, &mut retries, now);
        }
    }

    /// Appends or forwards the batch. Returns the proposals that could not be sent yet.
    async fn route(
        &self,
        batch: Vec<Proposal>,
        in_flight: InFlightBatch,
        failures: &mpsc::UnboundedSender<Failure>,
        forwards: &Arc<Semaphore>,
    ) -> Vec<Proposal> {
        if batch.is_empty() {
            return batch;
        }
        let Some(leader_id) = self.status.leader.id_within(self.leader_timeout) else {
            return batch;
        };
        if leader_id == self.peers.own_id() && self.raft.is_leader() {
            let (fitting, waiting) = self.log_space.split(batch, self.status.room.bytes());
            self.propose(fitting, in_flight, failures).await;
            return waiting;
        }
        if leader_id == self.peers.own_id() {
            return batch;
        }
        let in_flight = Arc::new(in_flight);
        let mut rest = batch;
        // The messages travel in parallel, or each would add a round trip.
        while !rest.is_empty()
            && let Ok(permit) = forwards.clone().try_acquire_owned()
        {
            let chunk: Vec<Proposal> = rest.drain(..chunk_length(&rest)).collect();
            let peers = self.peers.clone();
            let handles = self.handles.clone();
            let failures = failures.clone();
            let in_flight = in_flight.clone();
            let latest = chunk.iter().map(|proposal| proposal.deadline).max();
            let latest = latest.unwrap_or_else(Instant::now);
            tokio::spawn(async move {
                // By then all waiters have timed out. A hung leader must not hold a permit that its
                // successor needs.
                let forwarding = forward(&peers, &handles, leader_id, chunk, &failures);
                drop(tokio::time::timeout_at(latest.into(), forwarding).await);
                drop((permit, in_flight));
            });
        }
        rest
    }

    async fn propose(
        &self,
        batch: Vec<Proposal>,
        in_flight: InFlightBatch,
        failures: &mpsc::UnboundedSender<Failure>,
    ) {
        let in_flight = Arc::new(in_flight);
        let time_ms = self.status.clock.now_ms();
        let wall_time_ms = wall_time_ms();
        let disks_are_full = self.status.room.is_full();
        let least_memory_mib = types::least_memory_mib(&self.status.members.latest());
        let mut rest = batch;
        while !rest.is_empty() {
            let remainder = rest.split_off(chunk_length(&rest));
            let command = |proposal: &Proposal| Command {
                time_ms,
                wall_time_ms,
                disks_are_full,
                least_memory_mib,
                ..proposal.command.clone()
            };
            let commands: Vec<Command> = rest.iter().map(command).collect();
            // openraft runs its whole engine once per message, so send all commands in one.
            let written = self.raft.client_write_many(commands, WriteOption::default()).await;
            let Ok(results) = written else {
                // openraft has stopped. `status_updater` reports the reason.
                return;
            };
            let held = (in_flight.clone(), self.log_space.claim(&rest));
            tokio::spawn(report_failures(rest, results, failures.clone(), held));
            rest = remainder;
        }
    }

    /// Returns the proposals that can be retried, and fails the waiters of the others.
    fn retryable(&self, failures: Vec<Failure>) -> Vec<Proposal> {
        let mut retryable = Vec::new();
        let mut unknown = Vec::new();
        for failure in failures {
            match failure {
                Failure::NotAccepted(proposal) => retryable.push(proposal),
                Failure::Unknown(command) => {
                    RarePath::ProposalOverwritten.reached();
                    unknown.push(command.origin);
                }
            }
        }
        self.handles.fail(unknown, ProposeError::LeaderLost);
        retryable
    }

    /// Queues proposals for a retry. Those restricted to one term fail instead: later commands of
    /// that term may already be in the log, so a retry would reorder them.
    fn queue_retries(&self, proposals: Vec<Proposal>, retries: &mut RetryQueue, now: Instant) {
        if proposals.is_empty() {
            return;
        }
        let (term_bound, proposals): (Vec<_>, Vec<_>) =
            proposals.into_iter().partition(|proposal| proposal.command.only_in_term != 0);
        let origins = term_bound.iter().map(|proposal| proposal.command.origin);
        self.handles.fail(origins, ProposeError::TermOver);
        let rejected = retries.add(proposals, now);
        self.handles.fail(rejected.late, ProposeError::NotProposed);
        self.handles.fail(rejected.without_room, ProposeError::TooManyRequests);
    }
}

/// Reports the failed commands of one openraft message back to the proposer.
async fn report_failures(
    proposals: Vec<Proposal>,
    mut results: BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>,
    failures: mpsc::UnboundedSender<Failure>,
    _held: (Arc<InFlightBatch>, LogClaim),
) {
    for proposal in proposals {
        // The results end when openraft stops. The waiters are notified separately.
        let Some(Ok(result)) = results.next().await else { return };
        if let Some(failure) = Failure::from_write(proposal, result) {
            drop(failures.send(failure));
        }
    }
}

/// Forwards one message to the leader. Proposals that it certainly did not accept are reported for
/// a retry.
async fn forward<R: Send + 'static>(
    peers: &Peers,
    handles: &RaftHandles<R>,
    leader_id: u64,
    batch: Vec<Proposal>,
    failures: &mpsc::UnboundedSender<Failure>,
) {
    match peers.propose(leader_id, &batch).await {
        Ok(true) => {}
        Ok(false) => retry_later(batch, failures),
        Err(error) if error.was_never_sent() || Bug::UnknownProposalRetried.is_planted() => {
            retry_later(batch, failures);
        }
        Err(error) => {
            tracing::warn!(error = %error, leader = format!("{leader_id:x}"), "cannot forward proposals");
            handles.fail(
                batch.iter().map(|proposal| proposal.command.origin),
                ProposeError::ConnectionLost,
            );
        }
    }
}

fn retry_later(batch: Vec<Proposal>, failures: &mpsc::UnboundedSender<Failure>) {
    RarePath::ProposalRetried.reached();
    for proposal in batch {
        drop(failures.send(Failure::NotAccepted(proposal)));
    }
}

/// The number of commands that fit in one message, at least one.
fn chunk_length(batch: &[Proposal]) -> usize {
    let mut bytes = 0;
    let fits = |proposal: &&Proposal| {
        bytes += proposal.command.request.len();
        bytes <= tunable!(limits::APPEND_REQUEST_BYTES)
    };
    batch.iter().take_while(fits).count().max(1)
}
