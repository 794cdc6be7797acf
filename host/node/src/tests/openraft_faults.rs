//! Orders of events that some versions of openraft get wrong (see `host/raft/src/config.rs`).
//!
//! The test plays the leader of a member whose peers are down, and so decides the order of events.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use instar_raft::openraft::raft::AppendEntriesRequest;
use instar_raft::state_machine::{Raft, Snapshot};
use instar_raft::types::{Entry, LogId, TypeConfig, Vote};

use super::disk_faults::{Hangs, Stall, StallState};
use super::snapshots::gated_files;
use super::*;

/// How long a test watches for something that must not happen.
const OBSERVATION_TIME: Duration = Duration::from_millis(300);
/// Entries between two snapshots: more than a follower writes inline.
const DISTANCE: u64 = 5;

/// A member without peers, and a leader's vote for it to follow.
struct Follower {
    cluster: TestCluster,
    number: usize,
    vote: Vote,
    /// Its last applied entry at the start.
    applied: LogId,
}

impl Follower {
    /// Also returns two snapshots that are ahead of the member's log.
    fn new(backend: &FileOpener) -> (Self, [Snapshot; 2]) {
        let mut cluster = TestCluster::new(3);
        let leader = cluster.leader();
        let (number, other) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.propose(leader, put("a", "everywhere"));
        cluster.expect_equal_states();
        cluster.crash(number);
        let snapshots = [(); 2].map(|()| {
            for _ in 0..DISTANCE {
                cluster.propose(leader, put("a", "missed"));
            }
            let running = cluster.running(other);
            let fetching = running.node.raft.peers().fetch_snapshot(leader as u64 + 1, 0);
            running.runtime.block_on(fetching).expect("a snapshot").snapshot
        });
        cluster.crash(leader);
        cluster.crash(other);
        cluster.start(number, backend);

        let raft = cluster.node(number).raft.openraft().clone();
        let applied = || raft.metrics().borrow_watched().last_applied;
        wait_until("raft has started", || applied().is_some());
        let applied = applied().expect("an applied entry");
        let vote = Vote::new_committed(last(&snapshots[1]).leader_id.term + 1, leader as u64 + 1);
        let follower = Self { cluster, number, vote, applied };
        follower.send(append(vote, applied, applied, None));
        wait_until("the vote is stored", || {
            follower.raft().metrics().borrow_watched().vote == vote
        });
        (follower, snapshots)
    }

    fn running(&self) -> &Running {
        self.cluster.running(self.number)
    }

    fn raft(&self) -> &Raft {
        self.running().node.raft.openraft()
    }

    /// Returns once openraft has accepted the request, without waiting for the response.
    fn send(&self, request: AppendEntriesRequest<TypeConfig>) {
        self.running().runtime.block_on(async {
            drop(self.raft().append_entries(request).now_or_never());
            self.raft().with_raft_state(|_| ()).await.expect("raft runs");
        });
    }

    /// Starts an install. The future returns whether the snapshot was acknowledged.
    fn install(&self, vote: Vote, snapshot: Snapshot) -> BoxFuture<'static, bool> {
        let raft = self.raft().clone();
        let installing = async move { raft.install_full_snapshot(vote, snapshot).await };
        let task = self.running().runtime.spawn(installing);
        task.map(move |response| response.expect("no panic").expect("raft runs").vote == vote)
            .boxed()
    }

    /// The output of `future`, if it completes within `limit`.
    fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        self.running().runtime.block_on(async { tokio::time::timeout(limit, future).await.ok() })
    }
}

fn last(snapshot: &Snapshot) -> LogId {
    snapshot.meta.last_log_id.expect("the snapshot has entries")
}

fn after(log_id: LogId, entries: u64) -> LogId {
    LogId { index: log_id.index + entries, ..log_id }
}

/// A request with blank entries from after `previous` up to `end`.
fn append(
    vote: Vote,
    previous: LogId,
    end: LogId,
    leader_commit: Option<LogId>,
) -> AppendEntriesRequest<TypeConfig> {
    let blank = |index| Entry { log_id: LogId { index, ..end }, payload: EntryPayload::Blank };
    let entries = (previous.index + 1..=end.index).map(blank).collect();
    AppendEntriesRequest { vote, prev_log_id: Some(previous), entries, leader_commit }
}

/// After a power loss the member would lack entries that it has acknowledged, and refuse to run.
#[test]
fn snapshot_is_not_acknowledged_before_the_log_is_synced() {
    let stall = Arc::new(Stall::default());
    let (follower, [snapshot, _]) = Follower::new(&Stall::backends(&stall, Hangs::Log));
    let end = last(&snapshot);
    stall.set(StallState::Hanging);
    follower.send(append(follower.vote, follower.applied, end, Some(end)));

    let mut installing = follower.install(follower.vote, snapshot);
    let early = follower.within(OBSERVATION_TIME, &mut installing);
    stall.set(StallState::Working);
    assert_eq!(early, None);
    assert_eq!(follower.within(TIMEOUT, installing), Some(true));
}

/// While the first install blocks openraft's commands, the second snapshot purges its list of log
/// IDs. A new leader's two probes must not let it apply entries before that snapshot.
#[test]
fn apply_does_not_overtake_a_second_snapshot() {
    let gate = Arc::new(Mutex::new(()));
    let (follower, [first, second]) = Follower::new(&gated_files(&gate));
    let vote = follower.vote;
    let first_end = last(&first);
    let second_end = last(&second);
    let held = gate.lock();
    let first = follower.install(vote, first);
    // The snapshot is in the directory of the member that has fetched it.
    let directories = || follower.cluster.members.iter().map(|member| member.directory.path());
    wait_until("the first install begins", || {
        directories().any(|it| it.join("member/installing").exists())
    });

    follower.send(append(vote, first_end, after(first_end, 3), None));
    let next_vote = Vote::new_committed(vote.leader_id.term + 1, vote.leader_id.node_id);
    for probed in [after(first_end, 1), after(first_end, 2)] {
        follower.send(append(next_vote, probed, probed, None));
    }
    let second = follower.install(next_vote, second);
    wait_until("openraft accepts the second snapshot", || {
        follower.raft().metrics().borrow_watched().last_log_index >= Some(second_end.index)
    });
    drop(held);

    assert!(follower.within(TIMEOUT, first).is_some());
    assert_eq!(follower.within(TIMEOUT, second), Some(true));
    assert_eq!(follower.running().node.status.indices.applied(), second_end.index);
}

/// Installing it must not make openraft forget that it has the later entries.
#[test]
fn entries_after_a_snapshot_within_the_log_are_applied() {
    let (follower, [snapshot, _]) = Follower::new(&files());
    let end = after(last(&snapshot), 3);
    follower.send(append(follower.vote, follower.applied, end, None));
    assert_eq!(follower.within(TIMEOUT, follower.install(follower.vote, snapshot)), Some(true));
    follower.send(append(follower.vote, end, end, Some(end)));
    let applied = follower.running().node.status.indices.wait_applied(end.index);
    assert_eq!(follower.within(TIMEOUT, applied), Some(()));
}
