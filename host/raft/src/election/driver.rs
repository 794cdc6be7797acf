//! Drives elections and heartbeats in place of openraft's timers, which are disabled.
//!
//! openraft derives all its timeouts from two settings and drops responses that arrive later. With
//! settings that detect a failed leader within a second, it elects no leader on a slow disk and
//! confirms no read over a slow link. So its timeouts are long (`config`), and this module decides
//! when to campaign (`timer`), send heartbeats and step down. openraft alone still decides what is
//! granted, stored and committed.
//!
//! A leader steps down when no quorum has responded for two election timeouts, or when its entries do not
//! reach a quorum although the other members could form a quorum without it. It transfers leadership when its
//! disk stalls or too many log writes are queued.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_env::{RarePath, tick};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use proto::instar::v1::ServingState;
use tokio::sync::{Notify, watch};

use super::timer::{ElectionTimer, Timing};
use crate::log::store::LogStore;
use crate::reconfigure::changer::MembershipChanger;
use crate::state_machine::Raft;
use crate::status::MemberStatus;
use crate::transport::client::{PeerError, Peers};
use crate::transport::peer_state::PeerState;
use crate::types::{TypeConfig, Vote, priority};
use crate::{history, limits};

/// An ID that no member has.
const NO_MEMBER: u64 = 0;
/// How many times to probe a leader whose connection has closed: a dying process may close its
/// listener last.
const CRASH_PROBES: u32 = 5;
const CRASH_PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// With this many log writes queued, Raft will soon block on the writer's queue.
const BACKLOG_WRITES: u64 = limits::LOG_TASKS as u64 / 2;

type Stopped = RaftError<TypeConfig>;

/// How well the disk keeps up with the log.
#[derive(Clone, Copy)]
struct DiskLoad {
    is_stalled: bool,
    queued_writes: u64,
}

impl DiskLoad {
    fn can_store_vote(self) -> bool {
        !self.is_stalled && self.queued_writes < BACKLOG_WRITES
    }
}

/// What a leader does before its next heartbeat.
#[derive(Debug, PartialEq, Eq)]
enum LeaderAction {
    Continue,
    StepDown,
    Transfer,
}

fn leader_action(now: Instant, step_down_at: Instant, disk: DiskLoad) -> LeaderAction {
    if now >= step_down_at {
        LeaderAction::StepDown
    } else if disk.can_store_vote() {
        LeaderAction::Continue
    } else {
        LeaderAction::Transfer
    }
}

/// The election driver. Runs on the Raft runtime.
pub struct Elections {
    raft: Raft,
    log: LogStore,
    peers: Arc<Peers>,
    status: Arc<MemberStatus>,
    timing: Timing,
    timer: Mutex<ElectionTimer>,
    /// The vote of the newest leader heard from. It may not be on disk yet.
    leader_vote: Mutex<Option<Vote>>,
    /// The last vote granted at another member's request.
    granted_vote: Mutex<Option<Vote>>,
    deadline_moved: Notify,
    stream_closed: watch::Sender<()>,
}

impl Elections {
    pub fn new(raft: Raft, log: LogStore, peers: Arc<Peers>, timing: Timing) -> Self {
        Self {
            raft,
            log,
            status: peers.status().clone(),
            timing,
            timer: Mutex::new(ElectionTimer::new(timing, Instant::now())),
            peers,
            leader_vote: Mutex::default(),
            granted_vote: Mutex::default(),
            deadline_moved: Notify::new(),
            stream_closed: watch::Sender::default(),
        }
    }

    /// Records a message from a leader.
    ///
    /// # Errors
    /// Returns the higher vote if this member knows one. `Ok` means that it has granted no higher
    /// vote so far.
    pub fn heard_leader(&self, vote: Vote) -> Result<(), Vote> {
        let known = [self.log.vote(), self.leader_vote()];
        if let Some(higher) = known.into_iter().flatten().find(|known| *known > vote) {
            return Err(higher);
        }
        if self.leader_vote.lock().replace(vote) != Some(vote) {
            // openraft reports a new leader only after an fsync, which may be slow or hang.
            self.status.set_leader(vote.leader_id.term, Some(vote.leader_id.node_id), false);
        }
        self.timer.lock().heard_leader(Instant::now());
        self.status.leader.record_contact(Duration::ZERO);
        self.status.leader.note_reached();
        self.status.service.follow(None);
        Ok(())
    }

    pub fn leader_vote(&self) -> Option<Vote> {
        *self.leader_vote.lock()
    }

    /// Reports that a replication stream to this member has ended, so the leader may have crashed.
    pub fn stream_closed(&self) {
        self.stream_closed.send_replace(());
    }

    /// Notifies of every stream that ends from now on.
    pub fn closed_streams(&self) -> watch::Receiver<()> {
        self.stream_closed.subscribe()
    }

    pub async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        if self.leading_vote().is_some() {
            // The candidate has probably just started, and cannot serve until it hears from its
            // leader.
            self.raft.trigger().heartbeat().await?;
            self.raft.trigger().reset_backoff([request.vote.leader_id.node_id]).await?;
        }
        if self.timer.lock().rejects_pre_vote(self.voted_at(), Instant::now()) || !self.can_vote() {
            return Ok(self.rejection(&request));
        }
        self.end_leader_lease().await?;
        let response = self.raft.pre_vote(request).await?;
        if response.vote_granted {
            self.timer.lock().postpone(Instant::now());
        }
        Ok(response)
    }

    /// `is_transfer` says that a leader has asked the candidate to campaign.
    pub async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
        is_transfer: bool,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        if !self.can_vote() {
            return Ok(self.rejection(&request));
        }
        if is_transfer {
            self.status.leader.expect_within(self.peers.election_timeout());
            // The message does not name that leader. It would matter only for lease reads.
            request.leadership_transfer_from = self.log.vote();
        } else {
            if self.timer.lock().has_leader(Instant::now()) {
                return Ok(self.rejection(&request));
            }
            self.end_leader_lease().await?;
        }
        let response = self.raft.vote(request).await?;
        if response.vote_granted {
            // Heartbeats and read requests report the log's vote as the highest one granted.
            let recorded = self.log.vote().map(|vote| vote.leader_id);
            assert!(
                recorded >= Some(response.vote.leader_id),
                "a vote is recorded before it is granted"
            );
            *self.granted_vote.lock() = Some(response.vote);
        }
        Ok(response)
    }

    /// When this member last voted in an election. openraft also stores votes that it only learns
    /// of from a rejection.
    fn voted_at(&self) -> Option<Instant> {
        let own_id = self.peers.own_id();
        let granted = *self.granted_vote.lock();
        self.log.voted_at(|vote| vote.leader_id.node_id == own_id || Some(vote) == granted)
    }

    /// openraft blocks until a vote is on disk, so it gets no vote request while the disk is
    /// stalled or backlogged.
    fn can_vote(&self) -> bool {
        self.disk_load().can_store_vote()
    }

    fn disk_load(&self) -> DiskLoad {
        DiskLoad {
            is_stalled: self.status.service.state() == ServingState::DiskStalled,
            queued_writes: self.log.queued_writes(),
        }
    }

    fn rejection(&self, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let vote = self.log.vote().unwrap_or_else(|| Vote::new(0, request.vote.leader_id.node_id));
        VoteResponse { vote, vote_granted: false, last_log_id: self.log.last_log_id() }
    }

    /// Ends openraft's leader lease, during which it rejects votes. A transfer to `NO_MEMBER` has
    /// exactly that effect.
    async fn end_leader_lease(&self) -> Result<(), Stopped> {
        let Some(vote) = self.log.vote().filter(|vote| vote.committed) else { return Ok(()) };
        let transfer = TransferLeaderRequest::new(vote, NO_MEMBER, None);
        // Only the transferee can reject a transfer.
        Ok(self.raft.handle_transfer_leader(transfer).await.map(drop)?)
    }

    /// Runs until Raft stops. `status_updater` reports the reason.
    pub async fn run(self: Arc<Self>, membership: Arc<MembershipChanger>) {
        tokio::select! {
            _ = self.run_timers(&membership) => {}
            () = self.detect_crashes() => {}
        }
    }

    async fn run_timers(&self, membership: &MembershipChanger) -> Result<(), Stopped> {
        // There may be no leader to wait for. If there is one, the pre-vote fails, and makes the
        // leader contact this member.
        let delay = self.timing.heartbeat_interval / 10 * self.rank(NO_MEMBER);
        self.timer.lock().expedite(Instant::now(), delay);
        loop {
            let vote = self.follow().await?;
            let history = self.status.members.applied().history;
            match history::term_to_begin(history, vote.leader_id.term) {
                // Only an elected member raises the term, so one that starts late deposes no leader.
                Some(term) => {
                    self.grant_unrequested(vote, Vote::new(term, NO_MEMBER)).await?;
                    self.timer.lock().expedite(Instant::now(), Duration::ZERO);
                }
                None => self.lead(vote, membership).await?,
            }
        }
    }

    /// Campaigns whenever the timer expires, until this member leads. Returns the winning vote.
    async fn follow(&self) -> Result<Vote, Stopped> {
        let mut changes = self.raft.server_metrics();
        if self.is_only_voter() {
            self.raft.trigger().elect(false).await?;
        }
        loop {
            if let Some(vote) = self.leading_vote() {
                return Ok(vote);
            }
            let now = Instant::now();
            if now >= self.timer.lock().deadline(self.voted_at()) {
                self.timer.lock().campaigned(now);
                if self.can_vote() {
                    self.end_leader_lease().await?;
                    self.raft.trigger().elect(true).await?;
                }
            }
            let deadline = self.timer.lock().deadline(self.voted_at());
            let wake_at = deadline.min(tick::next(self.timing.election_timeout / 2));
            tokio::select! {
                () = tokio::time::sleep_until(wake_at.into()) => {}
                () = self.deadline_moved.notified() => {}
                changed = changes.changed() => changed.map_err(|_| Fatal::Stopped)?,
            }
            if self.was_suspended(wake_at) {
                self.timer.lock().postpone(Instant::now());
            }
        }
    }

    /// Sends heartbeats for as long as this member leads in one term.
    async fn lead(&self, vote: Vote, membership: &MembershipChanger) -> Result<(), Stopped> {
        debug_assert_eq!(vote.leader_id.node_id, self.peers.own_id(), "a leader has its own vote");
        let Timing { heartbeat_interval, election_timeout } = self.timing;
        let mut changes = self.raft.server_metrics();
        let mut acknowledged = None;
        let mut step_down_at = Instant::now() + election_timeout * 2;
        while self.leading_vote().is_some_and(|current| current.leader_id == vote.leader_id) {
            let now = Instant::now();
            let latest = self.raft.metrics().borrow_watched().last_quorum_acked;
            // A single voter gets no heartbeat responses.
            let is_only_voter = self.is_only_voter();
            if is_only_voter || std::mem::replace(&mut acknowledged, latest) != latest {
                // openraft reports when the request was sent. Up to one timeout of that age counts
                // as round-trip time, not as silence.
                let age = if is_only_voter { None } else { latest.map(|sent| sent.elapsed()) };
                let silence = age.unwrap_or_default().saturating_sub(election_timeout);
                self.status.leader.record_contact(silence);
                self.status.quorum_clock.contact(now, election_timeout);
                step_down_at = now + (election_timeout * 2).saturating_sub(silence);
            }
            match leader_action(now, step_down_at, self.disk_load()) {
                LeaderAction::StepDown => {
                    RarePath::LeaderSteppedDown.reached();
                    self.step_down(vote, "no quorum has responded for two election timeouts")
                        .await?;
                }
                LeaderAction::Transfer => self.transfer_from_stalled_disk(membership).await,
                LeaderAction::Continue => self.check_commits(vote, membership).await?,
            }
            self.raft.trigger().heartbeat().await?;
            let wake_at = tick::next(heartbeat_interval);
            tokio::select! {
                () = tokio::time::sleep_until(wake_at.into()) => {}
                changed = changes.changed() => changed.map_err(|_| Fatal::Stopped)?,
            }
            if self.was_suspended(wake_at) {
                step_down_at = step_down_at.max(Instant::now() + election_timeout / 2);
            }
        }
        Ok(())
    }

    /// This member's vote if it leads. openraft still reports it as leader while storing its
    /// successor's vote.
    fn leading_vote(&self) -> Option<Vote> {
        let metrics = self.raft.server_metrics();
        let current = metrics.borrow_watched();
        let leads = current.state.is_leader() && self.leader_vote() <= Some(current.vote);
        leads.then_some(current.vote)
    }

    fn is_only_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        membership.voter_ids().eq([self.peers.own_id()])
    }

    /// Whether this thread woke much later than scheduled, in which case the peers' silence proves
    /// nothing.
    fn was_suspended(&self, wake_at: Instant) -> bool {
        Instant::now() > wake_at + self.timing.heartbeat_interval
    }

    /// openraft has no API for stepping down. Granting the next higher vote, unrequested, has that
    /// effect, and a member may always grant a vote. Votes are ordered by term and then by member
    /// ID, so the term stays the same.
    async fn step_down(&self, own: Vote, reason: &str) -> Result<(), Stopped> {
        let term = own.leader_id.term;
        tracing::warn!(term, "stepping down: {reason}");
        let vote = match own.leader_id.node_id.checked_add(1) {
            Some(next_id) => Vote::new(term, next_id),
            None => Vote::new(term + 1, NO_MEMBER),
        };
        self.grant_unrequested(own, vote).await
    }

    async fn grant_unrequested(&self, own: Vote, vote: Vote) -> Result<(), Stopped> {
        let last_log_id = self.log.last_log_id();
        let leadership_transfer_from = Some(Vote { committed: true, ..own });
        self.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer_from }).await.map(drop)
    }

    /// Steps down if this leader's entries do not reach a quorum, and the other members could form one. A
    /// leadership transfer would not work, because its target must first receive those entries.
    async fn check_commits(&self, own: Vote, changer: &MembershipChanger) -> Result<(), Stopped> {
        let unreached = self.voters_that(|peer| peer.is_stuck());
        if unreached.is_empty() || changer.can_commit() {
            self.status.service.set_cannot_commit(self.wait_for_space(changer));
            return Ok(());
        }
        let reason = format!(
            "this leader cannot commit: its heartbeats reach {}, but its entries do not; check the \
             network between the members, above all its MTU",
            unreached.join(", ")
        );
        self.status.service.set_cannot_commit(Some(reason.into()));
        if changer.others_are_a_quorum() {
            RarePath::LeaderCannotCommit.reached();
            let pause = self.timing.election_timeout * limits::STEP_ASIDE_TIMEOUTS;
            self.timer.lock().step_aside(Instant::now() + pause);
            self.step_down(own, "the other members may be able to commit without this one").await?;
        }
        Ok(())
    }

    /// A message for the operator, if uncommitted entries wait for followers whose disks are full. Stepping
    /// down would not help, because another leader would need the same followers.
    fn wait_for_space(&self, changer: &MembershipChanger) -> Option<Arc<str>> {
        let full = self
            .voters_that(|peer| peer.is_reachable() && peer.serving() == ServingState::DiskFull);
        let has_uncommitted =
            || self.log.last_log_id().is_some_and(|it| it.index > self.status.indices.committed());
        (!full.is_empty() && has_uncommitted() && !changer.can_commit()).then(|| {
            let full = full.join(", ");
            format!(
                "this leader cannot commit, not even a delete: its quorum needs {full}, whose disk is full; \
                 free space there, or start the members that are down"
            )
            .into()
        })
    }

    /// The names of the other voters that meet a condition.
    fn voters_that(&self, condition: impl Fn(&PeerState) -> bool) -> Vec<String> {
        let membership = self.status.members.latest();
        let is_selected =
            |id: &u64| *id != self.peers.own_id() && condition(&self.peers.state(*id));
        let name = |id: u64| match membership.get_node(&id).map(|it| &it.attributes().name) {
            Some(name) if !name.is_empty() => name.clone(),
            _ => format!("{id:x}"),
        };
        membership.voter_ids().filter(is_selected).map(name).collect()
    }

    /// This member cannot store a vote, so the others must form a quorum without it.
    async fn transfer_from_stalled_disk(&self, membership: &MembershipChanger) {
        if membership.others_are_a_quorum()
            && let Some(successor) = membership.successor()
        {
            RarePath::LeaderDiskStalled.reached();
            tracing::warn!("this leader's disk is stalled; transferring leadership");
            if !membership.transfer(successor, self.timing.election_timeout).await {
                tracing::warn!("leadership transfer timed out; an election will follow");
            }
        }
    }

    /// Detects a crashed leader without waiting for a timeout: a closed stream followed by a
    /// refused connection means that its process is gone.
    async fn detect_crashes(&self) {
        let mut closed = self.closed_streams();
        while closed.changed().await.is_ok() {
            let own_id = self.peers.own_id();
            let Some(leader_id) = self.status.leader.id().filter(|id| *id != own_id) else {
                continue;
            };
            if self.refuses_connections(leader_id).await
                && self.status.leader.id() == Some(leader_id)
            {
                RarePath::LeaderCrashDetected.reached();
                let rank = self.rank(leader_id);
                self.timer.lock().leader_crashed(rank, Instant::now());
                self.deadline_moved.notify_one();
            }
        }
    }

    /// This member's place in the order in which the voters other than `absent` campaign: by
    /// priority, and then by ID.
    fn rank(&self, absent: u64) -> u32 {
        let membership = self.status.members.latest();
        let own_id = self.peers.own_id();
        let place = |id| (Reverse(priority(&membership, id)), id);
        let before =
            membership.voter_ids().filter(|id| *id != absent && place(*id) < place(own_id));
        u32::try_from(before.count()).unwrap_or(u32::MAX)
    }

    async fn refuses_connections(&self, member_id: u64) -> bool {
        for _ in 0..CRASH_PROBES {
            let probe = self.peers.digests(member_id, &[]);
            match tokio::time::timeout(self.timing.election_timeout, probe).await {
                Ok(Err(PeerError::Unknown(_))) => return true,
                Ok(Err(error)) if error.is_refused() => return true,
                Ok(Err(_)) => tokio::time::sleep(CRASH_PROBE_INTERVAL).await,
                Ok(Ok(_)) | Err(_) => return false,
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_transfers_when_its_log_is_backlogged_or_its_disk_stalls() {
        let now = Instant::now();
        let action = |is_stalled, queued_writes| {
            leader_action(now, now + Duration::from_secs(1), DiskLoad { is_stalled, queued_writes })
        };
        assert_eq!(action(false, BACKLOG_WRITES - 1), LeaderAction::Continue);
        assert_eq!(action(false, BACKLOG_WRITES), LeaderAction::Transfer);
        assert_eq!(action(true, 0), LeaderAction::Transfer);
        let last_free_slot = limits::LOG_TASKS as u64 - 1;
        assert_eq!(action(false, last_free_slot), LeaderAction::Transfer, "before Raft blocks");
    }

    #[test]
    fn leader_without_a_quorum_steps_down_instead_of_transferring() {
        let now = Instant::now();
        let disk = DiskLoad { is_stalled: false, queued_writes: BACKLOG_WRITES };
        assert_eq!(leader_action(now, now, disk), LeaderAction::StepDown);
    }
}
