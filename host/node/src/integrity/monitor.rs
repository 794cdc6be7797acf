//! Compares this member's state digests with its peers' every second, and reacts when the member is
//! out of service.
//!
//! A member in the minority quarantines itself at once, and raises the CORRUPT alarm with its own
//! id. As in etcd, the alarm blocks writes in the whole cluster. When the operator disarms it, the
//! member saves its state as a backup, replaces it with the leader's, and serves again.
//!
//! A replica raises no alarm, because the alarm would block the voters' writes. It replaces its
//! state without waiting for the operator.
//!
//! The same loop maintains the STALLED alarm, and transfers leadership away from a member that is
//! out of service or has stopped applying ([`ApplyWatchdog`]).

use std::sync::Arc;
use std::time::Duration;

use instar_apply::DigestComparison;
use instar_env::memory;
use instar_env::tick;
use instar_raft::OutOfService;
use instar_runtime::ActiveQuerier;
use instar_storage::Views;
use proto::{Alarm, AlarmKind};
use tokio::time::Instant;

use crate::backup::{SnapshotError, replaced};
use crate::limits;
use crate::peer_queries::{has_leaders_log, has_peer_applied, query_leader};
use crate::{Node, background, kv_requests, stall_alarm};

/// How often digests are compared and alarms are checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Without new entries, digests that agreed are compared again after this many intervals. A peer may have
/// lacked the newest.
const IDLE_INTERVALS: u32 = 3;
/// The poll interval while this member waits for the alarm that it proposed.
const RAISING_INTERVAL: Duration = Duration::from_millis(20);

/// After this many intervals in which only its peers apply entries, a leader transfers leadership.
const STUCK_INTERVALS: u32 = 5;

/// Detects that this member does not apply entries that its peers have applied. Such a leader still
/// replicates, but cannot renew leases or serve linearizable reads. An entry that takes long on all
/// members, such as a huge delete, does not count: another leader would be no faster.
///
/// `instar_raft::disk_health` sees only log writes and checkpoints that do not complete. This also covers
/// an apply thread that is blocked in a disk read, or in compiling a component or rebuilding the
/// derived tables.
#[derive(Debug, Default)]
struct ApplyWatchdog {
    applied_index: u64,
    /// The committed index when applying was first seen to stand still. Members batch entries
    /// differently, so a peer that is only a little ahead may wait for the same entry.
    awaited_index: Option<u64>,
    intervals: u32,
}

impl ApplyWatchdog {
    /// Records the indices after another interval. If applying stands still, returns the index that
    /// a peer must have applied to be ahead.
    fn observe(&mut self, applied_index: u64, committed_index: u64) -> Option<u64> {
        if applied_index != self.applied_index || applied_index >= committed_index {
            *self = ApplyWatchdog { applied_index, ..ApplyWatchdog::default() };
            return None;
        }
        Some(*self.awaited_index.get_or_insert(committed_index))
    }

    /// Counts an interval in which a peer was ahead. Returns true once there were too many.
    fn is_left_behind(&mut self) -> bool {
        self.intervals = self.intervals.saturating_add(1);
        self.intervals >= STUCK_INTERVALS
    }
}

/// The alarm's stage, as a quarantined member sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The alarm may not be committed yet.
    ToBeRaised,
    /// The alarm was seen to be active.
    Raised,
    /// The operator disarmed it.
    Disarmed,
    /// The member has then saved its state.
    Saved,
}

impl Stage {
    fn seen(self, alarm_is_raised: bool) -> Stage {
        match (self, alarm_is_raised) {
            (Stage::ToBeRaised, false) => Stage::ToBeRaised,
            (Stage::ToBeRaised | Stage::Raised, true) => Stage::Raised,
            (Stage::Raised | Stage::Disarmed, false) => Stage::Disarmed,
            // Raised again after it was disarmed: the state is still replaced.
            (Stage::Disarmed, true) => Stage::Disarmed,
            (Stage::Saved, _) => Stage::Saved,
        }
    }
}

/// Runs on the Raft runtime until it shuts down.
pub async fn watch(node: Arc<Node>, views: Views, mut reader: ActiveQuerier, has_auto_join: bool) {
    let mut stage = Stage::ToBeRaised;
    let mut next_reinstall = Instant::now();
    let mut watchdog = ApplyWatchdog::default();
    let (mut compared_index, mut skipped) = (None, 0);
    loop {
        tick::sleep(INTERVAL).await;
        memory::release_freed();
        let why = node.status.service.out_of_service();
        let is_replica = node.status.members.is_replica();
        if why == Some(OutOfService::Corrupt) && is_replica {
            reinstall_replica(&node, &mut next_reinstall).await;
            continue;
        }
        if why == Some(OutOfService::Corrupt) {
            node.raft.start_leadership_transfer().await;
            stage = handle_quarantine(&node, &views, stage).await;
            continue;
        }
        stage = Stage::ToBeRaised;
        let applied = node.status.indices.applied();
        let committed = node.status.indices.committed();
        if let Some(awaited) = watchdog.observe(applied, committed)
            && node.status.leader.leads()
            && has_peer_applied(&node.raft, &node.status, awaited).await
            && watchdog.is_left_behind()
        {
            tracing::warn!(
                applied,
                committed,
                "the leader has stopped applying entries; transferring leadership"
            );
            node.raft.start_leadership_transfer().await;
        }
        match why {
            None => stall_alarm::clear(&node, &views, &mut reader, has_auto_join),
            // Raise no alarm, which would make every member look unhealthy.
            Some(why) if why.is_repairing() => node.raft.start_leadership_transfer().await,
            Some(_) if is_replica => {}
            Some(_) => stall_alarm::raise(&node).await,
        }
        skipped += 1;
        let is_due = compared_index != Some(applied) || skipped >= IDLE_INTERVALS;
        let has_leader = node.raft.peers().live_leader().is_some();
        if is_due && has_leader && has_leaders_log(&node.status, &views) {
            let agrees = check_digests(&node).await;
            (compared_index, skipped) = (agrees.then_some(applied), 0);
        }
    }
}

/// Returns whether a quorum agrees with this member.
async fn check_digests(node: &Node) -> bool {
    let is_replica = node.status.members.is_replica();
    let comparison = node.compare_digests().await;
    match comparison {
        DigestComparison::Differs { index } if is_replica => {
            tracing::error!(
                index,
                "this replica's state differs from that of the voters; it is out of service until \
                 it has installed the leader's state"
            );
            node.quarantine().await;
        }
        DigestComparison::Differs { index } => {
            tracing::error!(
                index,
                "this member's state differs from that of its peers; it is out of service until \
                 the CORRUPT alarm is disarmed, and then installs the leader's state"
            );
            node.quarantine().await;
        }
        DigestComparison::Split { index } if !is_replica && !is_alarm_active(node, 0).await => {
            tracing::error!(index, "the members' states differ, and no state has a majority");
            node.propose_unattended(kv_requests::raise(corrupt(0)));
        }
        DigestComparison::Split { .. } | DigestComparison::Agrees | DigestComparison::Unknown => {}
    }
    comparison == DigestComparison::Agrees
}

/// Installs the leader's state, unless it is earlier than `not_before`. A replica that keeps
/// diverging must not keep the leader busy with snapshots.
async fn reinstall_replica(node: &Node, not_before: &mut Instant) {
    if Instant::now() < *not_before {
        return;
    }
    let pause = match node.reinstall().await {
        Ok(()) => limits::REPLICA_REINSTALL_PAUSE,
        Err(error) => {
            tracing::warn!(%error, "cannot install the leader's state; retrying");
            limits::REPLICA_REINSTALL_RETRY
        }
    };
    *not_before = Instant::now() + pause;
}

/// The CORRUPT alarm for a member. The id 0 means that the member is unknown.
fn corrupt(member_id: u64) -> Alarm {
    Alarm { member_id, kind: AlarmKind::Corrupt }
}

/// Whether the leader has the CORRUPT alarm for a member. Also true if the leader does not respond.
async fn is_alarm_active(node: &Node, member_id: u64) -> bool {
    let alarms = query_leader(&node.raft, &node.status.leader, kv_requests::list_alarms()).await;
    alarms.is_none_or(|body| kv_requests::alarms(&body).contains(&corrupt(member_id)))
}

/// The stage according to the leader's alarms. Unchanged if the leader does not respond.
async fn poll_stage(node: &Node, stage: Stage) -> Stage {
    let Some(body) =
        query_leader(&node.raft, &node.status.leader, kv_requests::list_alarms()).await
    else {
        return stage;
    };
    stage.seen(kv_requests::alarms(&body).contains(&corrupt(node.member_id())))
}

async fn handle_quarantine(node: &Node, views: &Views, before: Stage) -> Stage {
    let mut stage = poll_stage(node, before).await;
    if stage == Stage::ToBeRaised {
        node.propose_unattended(kv_requests::raise(corrupt(node.member_id())));
        let raising = async {
            while stage == Stage::ToBeRaised {
                tokio::time::sleep(RAISING_INTERVAL).await;
                stage = poll_stage(node, stage).await;
            }
        };
        // After a timeout, the next interval proposes it again.
        drop(tokio::time::timeout(INTERVAL, raising).await);
    }
    match stage {
        Stage::ToBeRaised => {}
        Stage::Raised if before == Stage::ToBeRaised => {
            tracing::warn!(
                member = format!("{:x}", node.member_id()),
                "raised the CORRUPT alarm for this member; disarm it to replace this member's \
                 state"
            );
        }
        Stage::Raised => {}
        Stage::Disarmed => {
            if save_state(node, views).await {
                stage = Stage::Saved;
                reinstall(node).await;
            }
        }
        Stage::Saved => reinstall(node).await,
    }
    stage
}

/// Returns whether the state may be replaced. The other members may be the wrong ones.
async fn save_state(node: &Node, views: &Views) -> bool {
    let (directory, view, first) = (node.directory.clone(), views.latest(), node.machines.first());
    let saved = background::run("save-state", move |_| replaced::save(&directory, view, first));
    match saved.await.unwrap_or_else(|error| Err(error.into())) {
        Ok(path) => tracing::warn!(backup = %path.display(), "saved this member's diverged state"),
        Err(SnapshotError::File(error)) => {
            tracing::warn!(%error, "cannot save this member's diverged state; free space, or replace the member");
            return false;
        }
        Err(error) => {
            tracing::warn!(%error, "this member's diverged state is too damaged for a backup")
        }
    }
    true
}

async fn reinstall(node: &Node) {
    tracing::info!("the alarm was disarmed; installing the leader's state");
    if let Err(error) = node.reinstall().await {
        tracing::warn!(error = %error, "cannot install the leader's state; retrying");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a leader with a hung disk kept leading, and no lease in the cluster could
    /// be renewed.
    #[test]
    fn watchdog_fires_only_behind_a_peer() {
        let mut watchdog = ApplyWatchdog::default();
        let mut is_stuck = |applied, committed, applied_by_peer| {
            let mut interval = || {
                let awaited = watchdog.observe(applied, committed);
                awaited.is_some_and(|it| applied_by_peer >= it) && watchdog.is_left_behind()
            };
            (0..STUCK_INTERVALS).fold(false, |_, _| interval())
        };
        assert!(!is_stuck(7, 7, 7), "there is nothing to apply");
        assert!(is_stuck(7, 9, 9));
        assert!(!is_stuck(8, 12, 12), "it made progress");
        assert!(is_stuck(8, 12, 12));
        for (committed, applied_by_peer) in [(20, 12), (20, 12), (30, 19)] {
            assert!(!is_stuck(12, committed, applied_by_peer), "the peer takes as long");
        }
        assert!(is_stuck(12, 40, 20));
    }

    #[test]
    fn resync_starts_only_after_the_alarm_is_disarmed() {
        let stages =
            |seen: &[bool]| seen.iter().fold(Stage::ToBeRaised, |s, raised| s.seen(*raised));
        assert_eq!(stages(&[false, false]), Stage::ToBeRaised);
        assert_eq!(stages(&[false, true, true]), Stage::Raised);
        assert_eq!(stages(&[true, false]), Stage::Disarmed);
        assert_eq!(stages(&[true, false, true]), Stage::Disarmed);
    }
}
