//! A member that is too far behind for the log, and is sent the state itself.

use std::future::pending;

use futures_util::future::join_all;
use instar_config::limits;
use openraft::network::RPCOption;
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::task::JoinHandle;

use super::*;
use crate::raft::state_machine::snapshot_of;
use crate::raft::transport::client::Network;

/// Fewer than `LOG_PURGE_ENTRIES` never leave the log.
const MISSED_PUTS: u64 = 2 * limits::LOG_PURGE_ENTRIES;

/// The real files, but while the gate is held nobody gets further with a snapshot than to begin the file of the new state.
fn behind_a_gate(gate: &Arc<Mutex<()>>) -> FileOpener {
    let (gate, files) = (gate.clone(), files());
    Arc::new(move |path| {
        let file = files(path);
        if path.ends_with("state.new") {
            drop(gate.lock());
        }
        file
    })
}

impl TestCluster {
    /// Writes until the leader has let go of what a member that does not run would need.
    fn outrun_the_log(&self) {
        let running = self.running(self.leader());
        let shard = running.shard();
        let puts = (0..MISSED_PUTS).map(|number| shard.propose(put("a", &number.to_string())));
        for outcome in running.runtime.block_on(join_all(puts)) {
            outcome.expect("it is applied").response.expect("it is not rejected");
        }
        wait_until("the log is shortened", || {
            running.node.raft.openraft().metrics().borrow_watched().purged.is_some()
        });
    }

    /// Has a member send its state to another as openraft has it sent. The task ends when that one has answered.
    fn send_snapshot(&self, from: usize, to: usize) -> JoinHandle<()> {
        let sender = self.running(from);
        let node = sender.node.clone();
        let vote = node.raft.openraft().metrics().borrow_watched().vote;
        let snapshot = snapshot_of(sender.views.latest()).expect("a mark").expect("a state");
        sender.runtime.spawn(async move {
            let id = to as u64 + 1;
            let member = node.progress.membership().get_node(&id).expect("a member").clone();
            let mut network =
                Network { peers: node.raft.peers().clone(), flushes: Default::default() };
            let mut connection = network.new_snapshot_client(id, &member).await;
            let sent =
                connection.full_snapshot(vote, snapshot, pending(), RPCOption::new(PATIENCE));
            sent.await.expect("it is answered");
        })
    }
}

/// In etcd, the file of a snapshot that was not installed yet was removed when raft had the next one, and the member panicked
/// when it came to install the first (18055).
#[test]
fn a_snapshot_comes_while_another_is_installed_18055() {
    let mut cluster = TestCluster::new(3);
    let behind = (cluster.leader() + 1) % 3;
    cluster.crash(behind);
    cluster.outrun_the_log();

    let gate = Arc::new(Mutex::new(()));
    let held = gate.lock().expect("nobody panics");
    cluster.start(behind, &behind_a_gate(&gate));
    let directory = cluster.members[behind].directory.path().join("member");
    wait_until("it begins to install the first", || directory.join("state.new").exists());

    // As when the leader has lost the connection meanwhile, and tries again.
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "since the first"));
    let last_index = cluster.node(leader).progress.applied_index();
    let second = cluster.send_snapshot(leader, behind);
    wait_until("raft has the second", || {
        cluster.node(behind).raft.openraft().metrics().borrow_watched().last_log_index
            >= Some(last_index)
    });
    drop(held);
    let runtime = &cluster.running(leader).runtime;
    runtime.block_on(second).expect("it is installed");
    cluster.propose(leader, put("a", "after both"));
    cluster.expect_equal_states();
    assert_eq!(cluster.get(behind, "a").unwrap(), "after both");

    // One that is not needed is passed over. Its file used to stay until the next start.
    runtime.block_on(cluster.send_snapshot(leader, behind)).expect("it is answered");
    let left = std::fs::read_dir(directory.join("snapshot")).expect("a directory");
    assert_eq!(left.count(), 0);
}

/// A start applies entries again, which openraft takes for a snapshot. Purging up to it before the state was on disk ended the
/// member.
#[test]
fn a_restart_purges_only_what_the_state_on_disk_covers() {
    let mut cluster = TestCluster::new(1);
    cluster.propose(cluster.leader(), put("a", "before"));
    cluster.crash(0);
    let state = cluster.members[0].directory.path().join("member/state.redb");
    let earlier_state = std::fs::read(&state).expect("a state");

    let options = std::mem::replace(&mut cluster.members[0].options, Box::new(|| unreachable!()));
    let kept_entries = std::rc::Rc::new(std::cell::Cell::new(u64::MAX));
    let kept = kept_entries.clone();
    cluster.members[0].options =
        Box::new(move || RaftOptions { kept_entries: kept.get(), ..options() });
    cluster.start(0, &files());
    let running = cluster.running(cluster.leader());
    let shard = running.shard();
    let puts = (0..MISSED_PUTS).map(|_| shard.propose(put("a", "after")));
    assert!(running.runtime.block_on(join_all(puts)).iter().all(Result::is_ok));
    drop(shard);
    cluster.crash(0);

    std::fs::write(&state, earlier_state).expect("a state");
    kept_entries.set(100);
    cluster.start(0, &files());
    wait_until("the log is purged", || {
        cluster.node(0).raft.openraft().metrics().borrow_watched().purged.is_some()
    });
    assert_eq!(cluster.get(0, "a").unwrap(), "after");
}
