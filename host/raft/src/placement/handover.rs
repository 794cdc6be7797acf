//! Transfers leadership to a voter of higher `--leader-priority`, once that voter has been healthy for a
//! while.
//!
//! A voter is healthy if it serves clients, applies entries as they commit, and reaches every voter that the
//! leader reaches, so that the transfer leaves no voter without a leader. The required time doubles each time
//! the voter loses leadership again, which damps flapping. Every member counts those losses, so that the next
//! leader knows of them.
//!
//! A leader whose disk has no room also transfers leadership, whatever the priorities, if the other voters
//! with room form a quorum.
//!
//! Before a transfer to a voter of higher priority, that voter tests its links with large messages. If it loses them,
//! the leader logs `not transferring leadership`, and tries again later.
//!
//! The required time starts at 5 election timeouts, and grows to at most 320. The count of losses resets after 1,800
//! election timeouts without one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use instar_env::RarePath;
use proto::instar::peer::ProbeResponse;
use proto::instar::v1::RoundTrips;

use super::probe;
use crate::limits;
use crate::reconfigure::changer::MembershipChanger;
use crate::transport::client::Peers;
use crate::types::priority;

/// What this member has seen of another.
#[derive(Debug, Default)]
struct Candidate {
    healthy_since: Option<Instant>,
    losses: u32,
    last_loss: Option<Instant>,
}

impl Candidate {
    fn lost_leadership(&mut self, now: Instant, election_timeout: Duration) {
        self.losses = self.recent_losses(now, election_timeout) + 1;
        self.last_loss = Some(now);
        self.healthy_since = None;
    }

    fn recent_losses(&self, now: Instant, election_timeout: Duration) -> u32 {
        let memory = election_timeout * limits::HANDOVER_MEMORY_TIMEOUTS;
        if self.last_loss.is_some_and(|at| now < at + memory) { self.losses } else { 0 }
    }

    /// Records a probe: `uptime` is the candidate's uptime if it is healthy, and `None` otherwise. Returns
    /// whether the candidate has been healthy for long enough.
    fn is_stable(&mut self, uptime: Option<Duration>, now: Instant, timeout: Duration) -> bool {
        self.healthy_since = uptime.map(|_| self.healthy_since.unwrap_or(now));
        let (Some(uptime), Some(since)) = (uptime, self.healthy_since) else { return false };
        let doublings = self.recent_losses(now, timeout).saturating_sub(1);
        let factor = limits::HANDOVER_STABLE_TIMEOUTS << doublings.min(limits::HANDOVER_DOUBLINGS);
        // The uptime reveals a restart between two probes.
        uptime.min(now - since) >= timeout * factor
    }
}

/// A member's uptime, if it has applied `applied_index` and could lead all of `followers`.
fn uptime_if_healthy(
    probe: &ProbeResponse,
    followers: &[u64],
    applied_index: u64,
) -> Option<Duration> {
    let RoundTrips { member_id, to, .. } = probe.round_trips.as_ref()?;
    let reaches = |id: &u64| id == member_id || to.iter().any(|it| it.member_id == *id);
    let is_healthy =
        probe.is_serving && probe.applied_index >= applied_index && followers.iter().all(reaches);
    is_healthy.then(|| Duration::from_millis(probe.uptime_ms))
}

pub struct Handover {
    peers: Arc<Peers>,
    changer: Arc<MembershipChanger>,
    candidates: BTreeMap<u64, Candidate>,
}

impl Handover {
    pub fn new(peers: Arc<Peers>, changer: Arc<MembershipChanger>) -> Self {
        Self { peers, changer, candidates: BTreeMap::new() }
    }

    /// Runs on the Raft runtime.
    pub async fn run(mut self) {
        let status = self.peers.status().clone();
        let timeout = self.peers.election_timeout();
        let mut last_leader = None;
        let mut was_full = false;
        loop {
            // A candidate has until the next probe to apply this.
            let applied_index = status.indices.applied();
            let changed = status.leader.wait_for(|id| id.is_some() && id != last_leader);
            drop(tokio::time::timeout(timeout / 2, changed).await);
            if let Some(leader) = status.leader.id()
                && let Some(previous) = last_leader.replace(leader).filter(|id| *id != leader)
            {
                self.leader_changed(previous, leader);
            }
            // The disk must be full twice in a row, because a checkpoint or a purge often makes room.
            let is_full = status.leader.leads() && status.budget.room_bytes() == 0;
            if std::mem::replace(&mut was_full, is_full) && is_full {
                self.leave_full_disk().await;
            } else if self.may_hand_over() {
                self.review(applied_index).await;
            } else {
                self.candidates.values_mut().for_each(|it| it.healthy_since = None);
            }
        }
    }

    async fn leave_full_disk(&self) {
        let (mut followers, quorum) = self.peers.follower_rooms();
        followers.retain(|it| self.has_room(it.id));
        if followers.len() < quorum {
            return;
        }
        followers.sort_unstable();
        for follower in followers.iter().rev() {
            match self.changer.hand_over(follower.id, self.peers.election_timeout() * 2).await {
                Some(true) => {
                    return tracing::warn!(
                        "transferred leadership, because this member's disk is full"
                    );
                }
                Some(false) => {
                    return tracing::warn!(
                        "leadership transfer timed out; an election will follow"
                    );
                }
                None => {}
            }
        }
    }

    /// Requires a whole margin of room. Otherwise members whose disks fill together would pass leadership
    /// back and forth.
    fn has_room(&self, id: u64) -> bool {
        self.peers.room_bytes(id) >= self.peers.status().budget.margin_bytes()
    }

    fn may_hand_over(&self) -> bool {
        let status = self.peers.status();
        let own_id = self.peers.own_id();
        status.leader.leads()
            && !status.operator_choice.holds(own_id, status.leader.term(), Instant::now())
    }

    fn leader_changed(&mut self, previous: u64, leader: u64) {
        let membership = self.peers.status().members.latest();
        self.candidates.retain(|id, _| membership.get_node(id).is_some());
        if priority(&membership, previous) > priority(&membership, leader) {
            self.count_loss(previous);
        }
    }

    fn count_loss(&mut self, id: u64) {
        let timeout = self.peers.election_timeout();
        self.candidates.entry(id).or_default().lost_leadership(Instant::now(), timeout);
    }

    async fn review(&mut self, applied_index: u64) {
        let peers = self.peers.clone();
        let timeout = self.peers.election_timeout();
        let membership = peers.status().members.latest();
        let (voters, own): (Vec<u64>, _) =
            (membership.voter_ids().collect(), priority(&membership, peers.own_id()));
        let higher: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|id| priority(&membership, *id) > own && self.has_room(*id))
            .collect();
        let probes = join_all(higher.iter().map(|id| probe::of(&peers, *id))).await;
        let now = Instant::now();
        let is_served = |id: &u64| *id == peers.own_id() || peers.state(*id).is_reachable();
        let served: Vec<u64> = voters.into_iter().filter(is_served).collect();
        let stable = higher.into_iter().zip(probes).filter(|(id, probe)| {
            let uptime =
                probe.as_ref().and_then(|it| uptime_if_healthy(it, &served, applied_index));
            self.candidates.entry(*id).or_default().is_stable(uptime, now, timeout)
        });
        let best = stable.map(|(id, _)| id).max_by_key(|id| priority(&membership, *id));
        let Some(best) = best else { return };
        // Such a member looks healthy as a follower, but could not commit as the leader.
        if probe::loses_large_packets(&peers, best, &served).await {
            let member = format!("{best:x}");
            tracing::warn!(
                member,
                "not transferring leadership to a member of higher priority, because its large packets \
                 are lost; check the MTU with `instarctl doctor`"
            );
            return self.count_loss(best);
        }
        // An operator may have chosen this member during the probes.
        if !self.may_hand_over() {
            return;
        }
        let member = format!("{best:x}");
        match self.changer.hand_over(best, timeout * 2).await {
            Some(true) => {
                RarePath::LeaderHandedOver.reached();
                tracing::info!(member, "transferred leadership to a member of higher priority");
            }
            Some(false) => {
                tracing::warn!(member, "leadership transfer timed out; an election will follow");
                self.count_loss(best);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::instar::v1::RoundTrip;

    use super::*;

    const T: Duration = Duration::from_secs(1);
    const LONG: Option<Duration> = Some(Duration::MAX);

    /// Probes a healthy candidate once per timeout. Returns how many pass until it is stable.
    fn wait(candidate: &mut Candidate, now: &mut Instant) -> u32 {
        let began = *now;
        while !candidate.is_stable(LONG, *now, T) {
            *now += T;
        }
        (*now - began).as_secs() as u32
    }

    #[test]
    fn wait_doubles_with_each_repeated_loss_until_they_are_forgotten() {
        let (mut candidate, mut now) = (Candidate::default(), Instant::now());
        for expected in [5, 5, 10, 20, 40, 80, 160, 320, 320] {
            assert_eq!(wait(&mut candidate, &mut now), expected);
            candidate.lost_leadership(now, T);
        }
        now += T * limits::HANDOVER_MEMORY_TIMEOUTS;
        candidate.lost_leadership(now, T);
        assert_eq!(wait(&mut candidate, &mut now), 5);
    }

    #[test]
    fn failed_probe_or_restart_begins_the_wait_again() {
        let (mut candidate, mut now) = (Candidate::default(), Instant::now());
        wait(&mut candidate, &mut now);
        assert!(!candidate.is_stable(Some(T), now, T), "it has restarted");
        assert!(!candidate.is_stable(None, now, T));
        assert_eq!(wait(&mut candidate, &mut now), 5);
    }

    #[test]
    fn healthy_member_serves_keeps_up_and_reaches_the_voters_that_have_a_leader() {
        let is_healthy = |is_serving, applied_index, reached: &[u64]| {
            let to = reached.iter().map(|&member_id| RoundTrip { member_id, microseconds: 1 });
            let round_trips =
                Some(RoundTrips { member_id: 1, to: to.collect(), ..Default::default() });
            let probe = ProbeResponse {
                round_trips,
                is_serving,
                applied_index,
                uptime_ms: 1,
                ..Default::default()
            };
            uptime_if_healthy(&probe, &[1, 2, 3], 100).is_some()
        };
        assert!(is_healthy(true, 100, &[2, 3]));
        assert!(!is_healthy(false, 100, &[2, 3]) && !is_healthy(true, 99, &[2, 3]));
        assert!(!is_healthy(true, 100, &[2, 6, 7]), "3 would have no leader");
    }
}
