//! Tests of snapshot transfer to a lagging member, and of log purging.

use std::future::pending;

use futures_util::future::join_all;
use instar_raft::openraft::network::RPCOption;
use instar_raft::openraft::{RaftNetworkFactory, RaftNetworkV2};
use instar_raft::state_machine::snapshot_of;
use instar_raft::transport::client::Network;
use tokio::task::JoinHandle;

use super::*;
use crate::limits;

/// A log of small entries is never purged by fewer than `LOG_PURGE_ENTRIES`.
const MISSED_PUTS: u64 = 2 * limits::LOG_PURGE_ENTRIES;

/// Real files, except that a snapshot install creates `member/installing`, and blocks while `gate`
/// is locked.
pub(super) fn gated_files(gate: &Arc<Mutex<()>>) -> FileOpener {
    let (gate, files) = (gate.clone(), files());
    Arc::new(move |path| {
        let file = files(path);
        if path.extension().is_some_and(|it| it == "received") {
            std::fs::write(path.with_file_name("../installing"), "")?;
            drop(gate.lock());
        }
        file
    })
}

impl TestCluster {
    /// Writes until the leader has purged entries that a stopped member needs.
    pub(super) fn write_until_purged(&self) {
        let running = self.running(self.leader());
        let handle = running.handle();
        let puts = (0..MISSED_PUTS).map(|number| handle.propose(put("a", &number.to_string())));
        for outcome in running.runtime.block_on(join_all(puts)) {
            outcome.expect("the put is applied").response.expect("the put is accepted");
        }
        wait_until("the log is purged", || {
            running.node.raft.openraft().metrics().borrow_watched().purged.is_some()
        });
    }

    /// Sends a snapshot between members as openraft would. The task ends when the receiver
    /// responds.
    fn send_snapshot(&self, from: usize, to: usize) -> JoinHandle<()> {
        let sender = self.running(from);
        let node = sender.node.clone();
        let vote = node.raft.openraft().metrics().borrow_watched().vote;
        let views = sender.views.clone();
        sender.runtime.spawn(async move {
            let id = to as u64 + 1;
            let member = node.status.members.latest().get_node(&id).expect("a member").clone();
            let (tunnel_ends, _) = tokio::sync::mpsc::channel(1);
            let peers = node.raft.peers().clone();
            let mut network =
                Network::new(peers, Arc::default(), Arc::new(|_| 0), tunnel_ends, views.clone());
            let mut connection = network.new_snapshot_client(id, &member).await;
            let deadline = Instant::now() + TIMEOUT;
            // A snapshot is refused while the receiver is syncing its log, and openraft repeats it.
            loop {
                let snapshot = snapshot_of(views.latest()).expect("a state").expect("not empty");
                let option = RPCOption::new(TIMEOUT);
                match connection.full_snapshot(vote, snapshot, pending(), option).await {
                    Ok(_) => return,
                    Err(error) => assert!(Instant::now() < deadline, "no response: {error}"),
                }
            }
        })
    }
}

/// etcd removed the file of a snapshot that was not installed yet when Raft received the next one,
/// and then panicked installing the first (etcd issue 18055).
#[test]
fn snapshot_arrives_during_another_install_18055() {
    let mut cluster = TestCluster::new(3);
    let lagging = (cluster.leader() + 1) % 3;
    cluster.crash(lagging);
    cluster.write_until_purged();

    let gate = Arc::new(Mutex::new(()));
    let held = gate.lock();
    cluster.start(lagging, &gated_files(&gate));
    let directory = cluster.members[lagging].directory.path().join("member");
    wait_until("the first install begins", || directory.join("installing").exists());

    // As if the leader had lost the connection and retried.
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "since the first"));
    let second = cluster.send_snapshot(leader, lagging);
    let snapshot_files = || std::fs::read_dir(directory.join("snapshot")).expect("a directory");
    wait_until("the second snapshot arrives", || snapshot_files().count() >= 2);
    drop(held);
    let runtime = &cluster.running(leader).runtime;
    runtime.block_on(second).expect("the second snapshot is installed");
    cluster.propose(leader, put("a", "after both"));
    cluster.expect_equal_states();
    assert_eq!(cluster.get(lagging, "a").unwrap(), "after both");

    // An unneeded snapshot is skipped, and its file is deleted.
    runtime.block_on(cluster.send_snapshot(leader, lagging)).expect("the receiver responds");
    assert_eq!(snapshot_files().count(), 0);
}

/// openraft treats entries replayed at startup as covered by a snapshot. Purging them before the
/// state is persisted would stop the member.
#[test]
fn restart_purges_only_what_the_state_on_disk_covers() {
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
    let handle = running.handle();
    let puts = (0..MISSED_PUTS).map(|_| handle.propose(put("a", "after")));
    assert!(running.runtime.block_on(join_all(puts)).iter().all(Result::is_ok));
    drop(handle);
    cluster.crash(0);

    std::fs::write(&state, earlier_state).expect("a state");
    kept_entries.set(100);
    cluster.start(0, &files());
    wait_until("the log is purged", || {
        cluster.node(0).raft.openraft().metrics().borrow_watched().purged.is_some()
    });
    assert_eq!(cluster.get(0, "a").unwrap(), "after");
}

/// Far fewer entries are written than cause a snapshot or are kept by their count.
#[test]
fn large_entries_are_purged_by_size() {
    const VALUE_BYTES: u64 = 1 << 20;
    const KEPT: u64 = 4;
    let mut cluster = TestCluster::new(1);
    cluster.crash(0);
    let options = std::mem::replace(&mut cluster.members[0].options, Box::new(|| unreachable!()));
    cluster.members[0].options = Box::new(move || RaftOptions {
        snapshot_entries: 10_000,
        kept_bytes: KEPT * VALUE_BYTES,
        ..options()
    });
    cluster.start(0, &files());
    let value = "v".repeat(VALUE_BYTES as usize);
    for _ in 0..limits::LOG_SNAPSHOT_BYTES / VALUE_BYTES + 2 {
        cluster.propose(cluster.leader(), put("a", &value));
    }
    let metrics = || cluster.node(0).raft.openraft().metrics().borrow_watched().clone();
    wait_until("the log is purged", || metrics().purged.is_some());
    let metrics = metrics();
    let kept = metrics.snapshot.expect("a snapshot").index - metrics.purged.expect("a purge").index;
    assert!(kept >= KEPT, "{kept} entries are kept");
}
