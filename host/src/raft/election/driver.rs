//! Drives elections and heartbeats. openraft's own timers are off.
//!
//! openraft derives all its timeouts from two settings, and drops a response that comes later. With settings that detect a
//! failed leader in a second, it elects nobody on a slow disk and confirms no read over a slow link. So its timeouts are
//! long (`wiring`), and this module decides when to campaign (`election_timer`), send heartbeats and step down. What is
//! granted, stored and committed is still decided by openraft alone.
//!
//! A leader steps down when no quorum has responded for two election timeouts, and transfers leadership when its disk
//! stalls.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::sync::Notify;

use super::timer::{ElectionTimer, Timing};
use crate::raft::log::store::LogStore;
use crate::raft::reconfigure::changer::MembershipChanger;
use crate::raft::state_machine::Raft;
use crate::raft::status::MemberStatus;
use crate::raft::transport::client::Peers;
use crate::raft::types::{TypeConfig, Vote};

/// The id of no member.
const NOBODY: u64 = 0;
/// How often a leader whose connection has closed is probed: a dying process may close its listener last.
const CRASH_PROBES: u32 = 5;
const CRASH_PROBE_INTERVAL: Duration = Duration::from_millis(5);

type Stopped = RaftError<TypeConfig>;

/// Lives on the raft runtime.
pub struct Elections {
    raft: Raft,
    log: LogStore,
    peers: Arc<Peers>,
    progress: Arc<MemberStatus>,
    timing: Timing,
    timer: Mutex<ElectionTimer>,
    /// The vote of the newest leader that was heard from. It may not be on disk yet.
    leader_vote: Mutex<Option<Vote>>,
    /// The last vote that another member has asked for and was granted.
    granted_vote: Mutex<Option<Vote>>,
    deadline_moved: Notify,
    stream_closed: Notify,
}

impl Elections {
    pub fn new(raft: Raft, log: LogStore, peers: Arc<Peers>, timing: Timing) -> Self {
        Self {
            raft,
            log,
            progress: peers.progress.clone(),
            timing,
            timer: Mutex::new(ElectionTimer::new(timing, Instant::now())),
            peers,
            leader_vote: Mutex::default(),
            granted_vote: Mutex::default(),
            deadline_moved: Notify::new(),
            stream_closed: Notify::new(),
        }
    }

    /// Takes note of a message from a leader.
    ///
    /// # Errors
    /// The higher vote that this member knows. Without an error, it has granted no higher vote so far.
    pub fn heard_leader(&self, vote: Vote) -> Result<(), Vote> {
        let known = [self.log.vote(), self.leader_vote()];
        if let Some(higher) = known.into_iter().flatten().find(|known| *known > vote) {
            return Err(higher);
        }
        if lock(&self.leader_vote).replace(vote) != Some(vote) {
            // openraft reports a new leader only after an fsync, which may take long or never end.
            self.progress.set_leader(vote.leader_id.term, Some(vote.leader_id.node_id), false);
        }
        self.timer().heard_leader(Instant::now());
        self.progress.leader_seen(Duration::ZERO);
        Ok(())
    }

    pub fn leader_vote(&self) -> Option<Vote> {
        *lock(&self.leader_vote)
    }

    /// A replication stream to this member has ended; its leader may have crashed.
    pub fn stream_closed(&self) {
        self.stream_closed.notify_one();
    }

    pub async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        if self.timer().rejects_pre_vote(self.voted_at(), Instant::now()) || !self.can_vote() {
            return Ok(self.rejection(&request));
        }
        self.forget_leader().await?;
        let response = self.raft.pre_vote(request).await?;
        if response.vote_granted {
            self.timer().postpone(Instant::now());
        }
        Ok(response)
    }

    pub async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        if !self.can_vote() {
            return Ok(self.rejection(&request));
        }
        if !request.leadership_transfer {
            if self.timer().has_leader(Instant::now()) {
                return Ok(self.rejection(&request));
            }
            self.forget_leader().await?;
        }
        let response = self.raft.vote(request).await?;
        if response.vote_granted {
            *lock(&self.granted_vote) = Some(response.vote);
        }
        Ok(response)
    }

    /// When this member last voted in an election. openraft also stores votes that it only learns of from a rejection.
    fn voted_at(&self) -> Option<Instant> {
        let (own_id, granted) = (self.peers.own_id(), *lock(&self.granted_vote));
        self.log.voted_at(|vote| vote.leader_id.node_id == own_id || Some(vote) == granted)
    }

    /// openraft does nothing else until a vote is on disk, so it is given none while the disk is stalled.
    fn can_vote(&self) -> bool {
        self.progress.disk.stall().is_none() && !self.log.is_backlogged()
    }

    fn rejection(&self, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let vote = self.log.vote().unwrap_or_else(|| Vote::new(0, request.vote.leader_id.node_id));
        VoteResponse { vote, vote_granted: false, last_log_id: self.log.last_log_id() }
    }

    /// Ends openraft's leader lease, during which it would reject votes. A transfer to nobody does that and nothing else.
    async fn forget_leader(&self) -> Result<(), Stopped> {
        let Some(vote) = self.log.vote().filter(|vote| vote.committed) else { return Ok(()) };
        let transfer = TransferLeaderRequest::new(vote, NOBODY, None);
        // Only the member that is to take over can refuse.
        Ok(self.raft.handle_transfer_leader(transfer).await.map(drop)?)
    }

    /// Runs until raft stops; `Node::follow_metrics` reports why it did.
    pub async fn run(self: Arc<Self>, membership: Arc<MembershipChanger>) {
        tokio::select! {
            _ = self.keep_time(&membership) => {}
            () = self.detect_crashes() => {}
        }
    }

    async fn keep_time(&self, membership: &MembershipChanger) -> Result<(), Stopped> {
        loop {
            let vote = self.follow().await?;
            self.lead(vote, membership).await?;
        }
    }

    /// Campaigns whenever it is due, until this member leads. Returns the vote that it leads by.
    async fn follow(&self) -> Result<Vote, Stopped> {
        let mut changes = self.raft.server_metrics();
        if self.is_only_voter() {
            self.raft.trigger().elect(false).await?;
        } else if self.log.vote().is_none() {
            // A new cluster has no leader to wait for.
            self.timer().hurry(Instant::now(), Duration::ZERO);
        }
        loop {
            if let Some(vote) = self.leading_vote() {
                return Ok(vote);
            }
            let now = Instant::now();
            if now >= self.timer().deadline(self.voted_at()) {
                self.timer().campaigned(now);
                if self.can_vote() {
                    self.forget_leader().await?;
                    self.raft.trigger().elect(true).await?;
                }
            }
            let deadline = self.timer().deadline(self.voted_at());
            let wake_at = deadline.min(now + self.timing.election_timeout / 2);
            tokio::select! {
                () = tokio::time::sleep_until(wake_at.into()) => {}
                () = self.deadline_moved.notified() => {}
                changed = changes.changed() => changed.map_err(|_| Fatal::Stopped)?,
            }
            if self.was_suspended(wake_at) {
                self.timer().postpone(Instant::now());
            }
        }
    }

    /// Sends heartbeats for as long as this member leads in one term.
    async fn lead(&self, vote: Vote, membership: &MembershipChanger) -> Result<(), Stopped> {
        let Timing { heartbeat_interval, election_timeout } = self.timing;
        let mut changes = self.raft.server_metrics();
        let mut acknowledged = None;
        let mut step_down_at = Instant::now() + election_timeout * 2;
        while self.leading_vote().is_some_and(|current| current.leader_id == vote.leader_id) {
            let now = Instant::now();
            let latest = self.raft.metrics().borrow_watched().last_quorum_acked;
            // A quorum of one is never asked.
            let is_only_voter = self.is_only_voter();
            if is_only_voter || std::mem::replace(&mut acknowledged, latest) != latest {
                // openraft gives the time of the request. Up to a timeout of its age is the round trip, not silence.
                let age = latest.filter(|_| !is_only_voter).map(|sent| sent.elapsed());
                let silence = age.unwrap_or_default().saturating_sub(election_timeout);
                self.progress.leader_seen(silence);
                self.progress.quorum_clock.contact(now, election_timeout);
                step_down_at = now + (election_timeout * 2).saturating_sub(silence);
            }
            if now >= step_down_at {
                self.step_down(vote).await?;
            } else if !self.can_vote() {
                self.transfer_from_stalled_disk(membership).await;
            }
            self.raft.trigger().heartbeat().await?;
            let wake_at = now + heartbeat_interval;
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

    /// None unless this member leads. openraft still says that it does while it stores the vote of its successor.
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

    /// Whether this thread ran much later than it asked to. The silence of the others proves nothing then.
    fn was_suspended(&self, wake_at: Instant) -> bool {
        Instant::now() > wake_at + self.timing.heartbeat_interval
    }

    /// openraft has no call for this. Granting the next higher vote, which nobody has asked for, has that effect, and a
    /// member may always grant a vote. Votes are ordered by term and then by member id, so the term stays the same.
    async fn step_down(&self, own: Vote) -> Result<(), Stopped> {
        let term = own.leader_id.term;
        tracing::warn!(term, "stepping down: no quorum has responded for two election timeouts");
        let vote = match own.leader_id.node_id.checked_add(1) {
            Some(next_id) => Vote::new(term, next_id),
            None => Vote::new(term + 1, NOBODY),
        };
        let last_log_id = self.log.last_log_id();
        self.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer: true }).await.map(drop)
    }

    /// This member cannot store a vote, so the others have to be a quorum without it.
    async fn transfer_from_stalled_disk(&self, membership: &MembershipChanger) {
        if membership.others_are_a_quorum()
            && let Some(successor) = membership.successor()
        {
            tracing::warn!("this leader's disk is stalled; transferring leadership");
            if !membership.transfer(successor, self.timing.election_timeout).await {
                tracing::warn!("no member took over in time; an election will follow");
            }
        }
    }

    /// A closed stream and a refused connection mean that the leader's process is gone: there is no need to wait for it.
    async fn detect_crashes(&self) {
        loop {
            self.stream_closed.notified().await;
            let own_id = self.peers.own_id();
            let Some(leader_id) = self.progress.leader_id().filter(|id| *id != own_id) else {
                continue;
            };
            if self.refuses_connections(leader_id).await
                && self.progress.leader_id() == Some(leader_id)
            {
                let membership = self.progress.membership();
                let before = membership.voter_ids().filter(|id| *id != leader_id && *id < own_id);
                let rank = u32::try_from(before.count()).unwrap_or(u32::MAX);
                self.timer().leader_crashed(rank, Instant::now());
                self.deadline_moved.notify_one();
            }
        }
    }

    async fn refuses_connections(&self, member_id: u64) -> bool {
        for _ in 0..CRASH_PROBES {
            let probe = self.peers.digests(member_id, &[]);
            match tokio::time::timeout(self.timing.election_timeout, probe).await {
                Ok(Err(error)) if error.was_never_sent() => return true,
                Ok(Err(_)) => tokio::time::sleep(CRASH_PROBE_INTERVAL).await,
                Ok(Ok(_)) | Err(_) => return false,
            }
        }
        false
    }

    fn timer(&self) -> MutexGuard<'_, ElectionTimer> {
        lock(&self.timer)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
