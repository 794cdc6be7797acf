//! Brings proposals into the log: here when this member leads, through the leader when it does not.
//!
//! A command is tried again only while it is certain that no log has it. As soon as a peer may have taken it in, its
//! waiter gets the outcome from the apply thread, or an error that says that the outcome is unknown: so nothing is
//! ever applied twice. Nor does one outlive its waiter: after the deadline that it came with it is proposed nowhere,
//! and it is not retried once its client has left.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use instar_config::limits;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::WriteResult;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::batcher::{Gathering, UnderWay};
use super::retry_queue::Parked;
use crate::raft::clock::ReplicatedClock;
use crate::raft::error::ProposeError;
use crate::raft::handle::RaftHandles;
use crate::raft::state_machine::Raft;
use crate::raft::status::MemberStatus;
use crate::raft::transport::client::Peers;
use crate::raft::types::{Command, Proposal, TypeConfig};

/// How often a member that is stopping checks whether it still holds proposals.
const DRAIN_POLL: Duration = Duration::from_millis(2);

/// What went wrong with a command that was handed to openraft.
#[derive(Debug)]
pub enum Failure {
    /// No log has it.
    NotTaken(Proposal),
    /// It was in this member's log, and another leader's log replaced it. It may have been committed before.
    Unknown(Command),
}

impl Failure {
    /// Success needs no telling: the outcome takes its own way back, from the apply thread.
    fn of_write(proposal: Proposal, result: WriteResult<TypeConfig>) -> Option<Self> {
        match result {
            Ok(_) => None,
            Err(ClientWriteError::ForwardToLeader(_)) => Some(Self::NotTaken(proposal)),
            Err(_) => Some(Self::Unknown(proposal.command)),
        }
    }
}

/// The task that proposes. It runs on the raft runtime.
pub struct Proposer<R> {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub progress: Arc<MemberStatus>,
    pub clock: Arc<ReplicatedClock>,
    pub shards: Arc<RaftHandles<R>>,
    /// How long a leader may be silent, or a quorum if this member leads, before nothing is proposed to it any more.
    pub leader_patience: Duration,
}

impl<R: Send + 'static> Proposer<R> {
    /// Runs until every sender of proposals is gone. A request on `drains` is answered once no proposal is held here.
    pub async fn run(
        self,
        mut proposals: mpsc::Receiver<Vec<Proposal>>,
        mut drains: mpsc::Receiver<oneshot::Sender<()>>,
    ) {
        // Each is a command that somebody waits for, here or where it was forwarded from: of each client runtime of the
        // cluster there are no more than `limits::PROPOSALS_PER_SHARD`.
        let (failures, mut failed) = mpsc::unbounded_channel();
        let forwards = Arc::new(Semaphore::new(limits::FORWARDED_BATCHES));
        let mut parked = Parked::default();
        let mut gathering = Gathering::default();
        let mut drain: Option<oneshot::Sender<()>> = None;
        loop {
            let is_drained = |_: &mut _| {
                proposals.is_empty()
                    && failed.is_empty()
                    && parked.is_empty()
                    && gathering.is_empty()
            };
            if let Some(drained) = drain.take_if(is_drained) {
                // The caller may have timed out.
                let _ = drained.send(());
            }
            let (mut received, mut failures_now) = (Vec::new(), Vec::new());
            tokio::select! {
                proposed = proposals.recv() => match proposed {
                    Some(proposed) => received = proposed,
                    None => return,
                },
                Some(failure) = failed.recv() => failures_now.push(failure),
                () = parked.rested() => {
                    received = parked.take();
                    received.retain(|proposal| !self.shards.forget_if_abandoned(proposal.command.origin));
                }
                () = gathering.changed() => {}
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
                self.park(self.not_taken(failures_now), &mut parked, now);
            }
            gathering.add(received, now);
            let Some(mut batch) = gathering.take(now) else { continue };
            batch.retain(|proposal| proposal.deadline > now);
            let under_way = gathering.sent(batch.len());
            let unsent = self.route(batch, under_way, &failures, &forwards).await;
            self.park(unsent, &mut parked, now);
        }
    }

    /// Sends the batch where it can be proposed. What comes back could not be sent anywhere yet.
    async fn route(
        &self,
        batch: Vec<Proposal>,
        under_way: UnderWay,
        failures: &mpsc::UnboundedSender<Failure>,
        forwards: &Arc<Semaphore>,
    ) -> Vec<Proposal> {
        let leader_id = self.progress.leader_id_within(self.leader_patience);
        let Some(leader_id) = leader_id.filter(|_| !batch.is_empty()) else { return batch };
        if leader_id == self.peers.own_id() && self.raft.is_leader() {
            self.propose(batch, under_way, failures).await;
            return Vec::new();
        }
        if leader_id == self.peers.own_id() {
            return batch;
        }
        let Ok(permit) = forwards.clone().try_acquire_owned() else { return batch };
        let (peers, shards) = (self.peers.clone(), self.shards.clone());
        let failures = failures.clone();
        let latest = batch.iter().map(|proposal| proposal.deadline).max();
        let latest = latest.unwrap_or_else(Instant::now);
        tokio::spawn(async move {
            // By then nobody waits for any of them: a leader that hangs must not keep the permit from the next one.
            let forwarding = forward(&peers, &shards, leader_id, batch, &failures);
            drop(tokio::time::timeout_at(latest.into(), forwarding).await);
            drop((permit, under_way));
        });
        Vec::new()
    }

    async fn propose(
        &self,
        batch: Vec<Proposal>,
        under_way: UnderWay,
        failures: &mpsc::UnboundedSender<Failure>,
    ) {
        let under_way = Arc::new(under_way);
        let time_ms = self.clock.now_ms();
        let mut rest = batch;
        while !rest.is_empty() {
            let behind = rest.split_off(chunk_length(&rest));
            let command = |proposal: &Proposal| Command { time_ms, ..proposal.command.clone() };
            let commands: Vec<Command> = rest.iter().map(command).collect();
            // openraft runs its whole engine once a message: so one message for all, not one each.
            let Ok(results) = self.raft.client_write_many(commands).await else {
                // openraft has stopped; `node` ends the process, and says why.
                return;
            };
            tokio::spawn(report_failures(rest, results, failures.clone(), under_way.clone()));
            rest = behind;
        }
    }

    /// What no log has, of what has failed. The waiters of the rest are told.
    fn not_taken(&self, failures: Vec<Failure>) -> Vec<Proposal> {
        let (mut not_taken, mut unknown) = (Vec::new(), Vec::new());
        for failure in failures {
            match failure {
                Failure::NotTaken(proposal) => not_taken.push(proposal),
                Failure::Unknown(command) => unknown.push(command.origin),
            }
        }
        self.shards.fail(unknown, ProposeError::LeaderLost);
        not_taken
    }

    /// Keeps proposals until they can be tried again. Those for one term are not: others of that term may have come into
    /// the log meanwhile, before which they were handed over.
    fn park(&self, proposals: Vec<Proposal>, parked: &mut Parked, now: Instant) {
        if proposals.is_empty() {
            return;
        }
        let (of_one_term, proposals): (Vec<_>, Vec<_>) =
            proposals.into_iter().partition(|proposal| proposal.command.only_in_term != 0);
        let origins = of_one_term.iter().map(|proposal| proposal.command.origin);
        self.shards.fail(origins, ProposeError::TermOver);
        let refused = parked.add(proposals, now);
        self.shards.fail(refused.late, ProposeError::NotProposed);
        self.shards.fail(refused.without_room, ProposeError::TooManyRequests);
    }
}

/// Gives back the commands of one message that came to nothing; they may still be worth another try.
async fn report_failures(
    proposals: Vec<Proposal>,
    mut results: BoxStream<'static, Result<WriteResult<TypeConfig>, Fatal<TypeConfig>>>,
    failures: mpsc::UnboundedSender<Failure>,
    _under_way: Arc<UnderWay>,
) {
    for proposal in proposals {
        // Without results openraft has stopped, and the waiters are told so.
        let Some(Ok(result)) = results.next().await else { return };
        if let Some(failure) = Failure::of_write(proposal, result) {
            drop(failures.send(failure));
        }
    }
}

/// Hands a batch to the leader. Proposals that it certainly did not take in are returned as failures to be retried.
async fn forward<R: Send + 'static>(
    peers: &Peers,
    shards: &RaftHandles<R>,
    leader_id: u64,
    mut batch: Vec<Proposal>,
    failures: &mpsc::UnboundedSender<Failure>,
) {
    while !batch.is_empty() {
        let rest = batch.split_off(chunk_length(&batch));
        match peers.propose(leader_id, &batch).await {
            Ok(true) => {}
            Ok(false) => retry_later(batch, failures),
            Err(error) if error.was_never_sent() => retry_later(batch, failures),
            Err(error) => {
                tracing::warn!(error = %error, leader = format!("{leader_id:x}"), "cannot forward proposals");
                shards.fail(
                    batch.iter().map(|proposal| proposal.command.origin),
                    ProposeError::ConnectionLost,
                );
            }
        }
        batch = rest;
    }
}

fn retry_later(batch: Vec<Proposal>, failures: &mpsc::UnboundedSender<Failure>) {
    for proposal in batch {
        drop(failures.send(Failure::NotTaken(proposal)));
    }
}

/// How many of the commands fit into one message; at least one.
fn chunk_length(batch: &[Proposal]) -> usize {
    let mut bytes = 0;
    let fits = |proposal: &&Proposal| {
        bytes += proposal.command.request.len();
        bytes <= limits::APPEND_REQUEST_BYTES
    };
    batch.iter().take_while(fits).count().max(1)
}
