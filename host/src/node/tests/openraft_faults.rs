//! Tests of the guards against openraft's faults (docs/openraft.md).
//!
//! The test plays the leader of a member whose peers are down, and so decides the order of events.
//! Each snapshot scenario runs twice, to show that it fails without the guard. When that stops being
//! true after an upgrade of openraft, the guard can go.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftNetworkFactory, RaftNetworkV2};

use super::disk_faults::{Hangs, Stall, StallState};
use super::snapshots::gated_files;
use super::*;
use crate::raft::snapshot_install::SnapshotInstaller;
use crate::raft::state_machine::{Raft, Snapshot};
use crate::raft::transport::client::{Network, PeerError};
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};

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
    /// `None` passes snapshots straight to openraft.
    installer: Option<Arc<SnapshotInstaller>>,
}

impl Follower {
    /// Also returns two snapshots that are ahead of the member's log.
    fn new(backend: &FileOpener, is_guarded: bool) -> (Self, [Snapshot; 2]) {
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
        let installer = is_guarded.then(|| Arc::new(SnapshotInstaller::new(raft)));
        let follower = Self { cluster, number, vote, applied, installer };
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
        let (raft, installer) = (self.raft().clone(), self.installer.clone());
        let task = self.running().runtime.spawn(async move {
            match installer {
                Some(installer) => installer.install(vote, snapshot).await.ok(),
                None => raft.install_full_snapshot(vote, snapshot).await.ok().map(|it| it.vote),
            }
        });
        task.map(move |response| response.expect("no panic") == Some(vote)).boxed()
    }

    /// Checks whether `future` completes, and returns its output if so.
    fn expect<T>(&self, completes: bool, future: impl Future<Output = T>) -> Option<T> {
        let limit = if completes { TIMEOUT } else { OBSERVATION_TIME };
        let limited = async { tokio::time::timeout(limit, future).await.ok() };
        let output = self.running().runtime.block_on(limited);
        assert_eq!(output.is_some(), completes, "guarded: {}", self.installer.is_some());
        output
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
    for is_guarded in [true, false] {
        let stall = Arc::new(Stall::default());
        let (follower, [snapshot, _]) =
            Follower::new(&Stall::backends(&stall, Hangs::Log), is_guarded);
        let (vote, end) = (follower.vote, last(&snapshot));
        stall.set(StallState::Hanging);
        follower.send(append(vote, follower.applied, end, Some(end)));

        let mut installing = follower.install(vote, snapshot);
        let early = follower.expect(!is_guarded, &mut installing);
        stall.set(StallState::Working);
        assert_eq!(early.or_else(|| follower.expect(true, installing)), Some(true));
    }
}

/// While the first install blocks openraft's commands, the second snapshot purges its list of log
/// IDs. A new leader's two probes then let it apply entries before that snapshot, and it panics.
#[test]
fn apply_does_not_overtake_a_second_snapshot() {
    for is_guarded in [true, false] {
        let gate = Arc::new(Mutex::new(()));
        let (follower, [first, second]) = Follower::new(&gated_files(&gate), is_guarded);
        let (vote, first_end, second_end) = (follower.vote, last(&first), last(&second));
        let held = gate.lock().expect("the lock is not poisoned");
        let first = follower.install(vote, first);
        let directory = follower.cluster.members[follower.number].directory.path();
        wait_until("the first install begins", || directory.join("member/state.new").exists());

        follower.send(append(vote, first_end, after(first_end, 3), None));
        let next_vote = Vote::new_committed(vote.leader_id.term + 1, vote.leader_id.node_id);
        for probed in [after(first_end, 1), after(first_end, 2)] {
            follower.send(append(next_vote, probed, probed, None));
        }
        let second = follower.install(next_vote, second);
        let mut metrics = follower.raft().metrics();
        let is_accepted = async {
            while metrics.borrow_watched().last_log_index < Some(second_end.index) {
                metrics.changed().await.expect("raft runs");
            }
        };
        follower.expect(!is_guarded, is_accepted);
        drop(held);

        follower.expect(true, first);
        assert_eq!(follower.expect(true, second), Some(is_guarded));
        let status = &follower.running().node.status;
        match is_guarded {
            true => assert_eq!(status.applied_index(), second_end.index),
            false => drop(follower.expect(true, status.wait_failure())),
        }
    }
}

/// Installing it makes openraft forget that it has the later entries, until it gets another.
#[test]
fn entries_after_a_snapshot_within_the_log_are_applied() {
    for is_guarded in [true, false] {
        let (follower, [snapshot, _]) = Follower::new(&files(), is_guarded);
        let (vote, end) = (follower.vote, after(last(&snapshot), 3));
        follower.send(append(vote, follower.applied, end, None));
        assert_eq!(follower.expect(true, follower.install(vote, snapshot)), Some(true));
        follower.send(append(vote, end, end, Some(end)));
        follower.expect(is_guarded, follower.running().node.status.wait_applied(end.index));
    }
}

/// openraft sends empty requests, without end, while the entries that a stream needs are purged.
/// The follower acknowledges each, and gets no entries.
#[test]
fn stream_of_purged_entries_ends_with_an_error() {
    let cluster = TestCluster::new(3);
    cluster.write_until_purged();
    cluster.expect_equal_states();
    let leader = cluster.leader();
    let (running, target) = (cluster.running(leader), (leader as u64 + 1) % 3 + 1);
    let metrics = || running.node.raft.openraft().metrics().borrow_watched().clone();
    wait_until("the leader has purged its log", || metrics().purged.is_some());
    let (vote, kept) = (metrics().vote, metrics().last_applied.expect("an applied entry"));
    let purged = LogId { index: 1, ..kept };
    let stale = stream::repeat_with(move || append(vote, purged, purged, None));
    let requests = stream::iter([append(vote, kept, kept, None)]).chain(stale);

    let member = running.node.status.membership().get_node(&target).expect("a member").clone();
    let mut network = Network::new(running.node.raft.peers().clone(), Arc::default());
    let sending = async {
        let mut connection = network.new_client(target, &member).await;
        let results = connection.stream_append(requests, RPCOption::new(TIMEOUT)).await;
        results.expect("the stream opens").take(3).collect::<Vec<_>>().await
    };
    let results = running.runtime.block_on(async { tokio::time::timeout(TIMEOUT, sending).await });
    let results = results.expect("the stream ends");
    let [Ok(Ok(acknowledged)), Err(error)] = &results[..] else { panic!("{results:?}") };
    assert_eq!(*acknowledged, Some(kept));
    assert!(error.to_string().contains(&PeerError::Purged.to_string()), "{error}");
}
