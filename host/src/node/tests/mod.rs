//! In-process clusters with real sockets and files, for scenarios that the end-to-end tests cannot
//! arrange.
//!
//! This file has the test harness. Each submodule covers one subject.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::EntryPayload;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use proto::instar::kv;

use crate::raft::RaftOptions;

mod lazy_replication;
mod leader_transfer;
mod member_removal;
mod on_disk_format;
mod peer_liveness;
mod power_loss;
mod prepare;
mod snapshots;
mod stall;

use instar_storage::host_table::with_host_tables;
use instar_storage::{DataDir, FileOpener, Identity, Log, State, Tables, Views, files};

use super::{Node, NodeOptions};
use crate::apply::active::RecoveredState;
use crate::apply::digests::DigestComparison;
use crate::apply::handles::Handle;
use crate::apply::machine::commands::MachineDigest;
use crate::raft::error::{ExitReason, ProposeError};
use crate::raft::membership::{ChangePolicy, ChangeRefused, MemberRecord, MembershipChange};
use crate::raft::reconfigure::changer::ChangeError;
use crate::raft::transport::client::LocalIdentity;
use crate::raft::types::{Member, Membership};
use crate::runtime::{BUILT_IN, ComponentRegistry, Machine, Runtime};

const TIMEOUT: Duration = Duration::from_secs(20);

fn machine() -> Machine {
    Runtime::new(None)
        .and_then(|runtime| runtime.load(BUILT_IN))
        .expect("the built-in machine loads")
}

fn request(etcd: InternalRaftRequest) -> Bytes {
    kv::Request { kind: Some(kv::request::Kind::Etcd(etcd)) }.encode_to_vec().into()
}

fn put(key: &str, value: &str) -> Bytes {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    request(InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() })
}

/// One member, and what is needed to restart it.
struct TestMember {
    options: Box<dyn Fn() -> RaftOptions>,
    directory: tempfile::TempDir,
    peer_address: String,
    running: Option<Running>,
    /// A state machine that this member fails to load.
    forbidden: Option<MachineDigest>,
}

struct Running {
    node: Arc<Node>,
    views: Views,
    machines: Arc<ComponentRegistry>,
    runtime: tokio::runtime::Runtime,
    _data: DataDir,
}

impl Running {
    /// The handle of the only client runtime.
    fn shard(&self) -> Arc<Handle> {
        self.node.shard(0).expect("there is a client handle")
    }
}

struct TestCluster {
    machine: Machine,
    members: Vec<TestMember>,
    _cluster_lock: MutexGuard<'static, ()>,
}

/// Runs clusters one at a time. On a small host, concurrent clusters starve each other's heartbeats
/// and cause unexpected leader changes.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());

impl TestCluster {
    fn new(count: usize) -> Self {
        Self::with_backends(&vec![files(); count])
    }

    /// Starts one member for each file opener.
    fn with_backends(backends: &[FileOpener]) -> Self {
        let cluster_lock = CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let count = backends.len() as u64;
        let reserved: Vec<TcpListener> =
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a port is free")).collect();
        let addresses: Vec<String> =
            reserved.iter().map(|it| it.local_addr().unwrap().to_string()).collect();
        let initial: BTreeMap<u64, (String, Vec<String>)> = (1..=count)
            .map(|id| {
                (id, (format!("m{id}"), vec![format!("http://{}", addresses[id as usize - 1])]))
            })
            .collect();
        let members = (1..=count).map(|id| {
            let directory = tempfile::tempdir().expect("a directory");
            let (initial, snapshots) = (initial.clone(), directory.path().join("member/snapshot"));
            let options = move || RaftOptions {
                own: LocalIdentity {
                    cluster_id: 7,
                    member_id: id,
                    data_incarnation: [id as u8; 16],
                },
                name: format!("m{id}"),
                client_urls: vec![format!("http://client-{id}")],
                initial_members: initial.clone(),
                heartbeat_interval_ms: 100,
                election_timeout_ms: 1_000,
                snapshot_entries: 100,
                kept_entries: 100,
                snapshot_directory: snapshots.clone(),
                shards: 1,
                request_timeout: Duration::from_secs(7),
                process_incarnation: rand::random(),
                change_policy: ChangePolicy { strict: true, max_learners: 1 },
                force_new_cluster: false,
                connector: crate::raft::PeerConnector::new(&Default::default(), None)
                    .unwrap()
                    .into(),
            };
            TestMember {
                options: Box::new(options),
                directory,
                peer_address: addresses[id as usize - 1].clone(),
                running: None,
                forbidden: None,
            }
        });
        let mut cluster =
            Self { machine: machine(), members: members.collect(), _cluster_lock: cluster_lock };
        drop(reserved);
        for (number, backends) in backends.iter().enumerate() {
            cluster.start(number, backends);
        }
        cluster
    }

    fn start(&mut self, number: usize, backends: &FileOpener) {
        let member = &mut self.members[number];
        let options = (member.options)();
        let path = member.directory.path();
        let own = options.own.clone();
        let identity = Identity {
            cluster_id: own.cluster_id,
            member_id: own.member_id,
            incarnation: own.data_incarnation,
        };
        let data = DataDir::open(path, identity).expect("the data directory opens");
        let runtime = Runtime::new(None).expect("the engine starts");
        let machines = ComponentRegistry::new(runtime, self.machine.clone(), None);
        *machines.forbidden.lock().expect("the lock is not poisoned") = member.forbidden;
        member.running = Some(run(machines, data, options, &member.peer_address, backends));
    }

    /// Stops a member without notifying its peers, like a process crash.
    fn crash(&mut self, number: usize) {
        let running = self.members[number].running.take().expect("the member is running");
        running.runtime.shutdown_timeout(Duration::from_secs(5));
        running.node.join_threads();
    }

    fn running(&self, number: usize) -> &Running {
        self.members[number].running.as_ref().expect("the member is running")
    }

    fn node(&self, number: usize) -> &Arc<Node> {
        &self.running(number).node
    }

    fn leader(&self) -> usize {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            for (number, member) in self.members.iter().enumerate() {
                if let Some(running) = &member.running
                    && running.node.progress.is_leader()
                {
                    return number;
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let metrics = self.members.iter().filter_map(|member| {
            Some(
                member
                    .running
                    .as_ref()?
                    .node
                    .raft
                    .openraft()
                    .metrics()
                    .borrow_watched()
                    .to_string(),
            )
        });
        panic!("no leader was elected: {:?}", metrics.collect::<Vec<_>>());
    }

    /// Proposes through one member, and returns the revision.
    fn propose(&self, number: usize, command: Bytes) -> u64 {
        let running = self.running(number);
        let shard = running.shard();
        let outcome =
            running.runtime.block_on(shard.propose(command)).expect("the command is applied");
        outcome.response.expect("the command is accepted");
        outcome.revision
    }

    /// Reads a key linearizably through one member.
    fn get(&self, number: usize, key: &str) -> Option<Bytes> {
        let running = self.running(number);
        let shard = running.shard();
        running.runtime.block_on(shard.read_index()).expect("a quorum responds");
        let range = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        let query =
            request(InternalRaftRequest { range: Some(range), ..InternalRaftRequest::default() });
        let result = self
            .machine
            .reader()
            .query(&running.views.latest(), &query)
            .expect("the query succeeds");
        let response = proto::etcdserverpb::RangeResponse::decode(result.body).expect("a response");
        response.kvs.into_iter().next().map(|kv| kv.value)
    }

    /// Waits until all running members have the same applied index, then compares their digests.
    fn expect_equal_states(&self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let marks: Vec<_> = self
                .members
                .iter()
                .filter_map(|member| member.running.as_ref())
                .map(|running| running.views.latest().mark().clone())
                .collect();
            let converged = marks.windows(2).all(|pair| pair[0].applied == pair[1].applied);
            if converged {
                assert!(marks.windows(2).all(|pair| pair[0].digest == pair[1].digest), "{marks:?}");
                return;
            }
            assert!(Instant::now() < deadline, "the members did not converge: {marks:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

fn run(
    machines: Arc<ComponentRegistry>,
    data: DataDir,
    options: RaftOptions,
    peer_address: &str,
    backends: &FileOpener,
) -> Running {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let directory: &Path = data.files();
    let log = Log::open(directory, backends).expect("the log opens");
    let tables = with_host_tables(&machines.active().description().tables);
    let state = State::open(directory, backends, &tables).expect("the state opens");
    let replica =
        RecoveredState::new(state, machines.clone()).expect("the derived tables are built");
    let views = replica.views();
    let listener = crate::raft::PeerListener { socket: bind(peer_address), acceptor: None };
    let node = runtime
        .block_on(Node::start(
            NodeOptions { raft: options, slow_apply: Duration::from_secs(1) },
            log,
            replica,
            Vec::new(),
            vec![listener],
        ))
        .expect("the member starts");
    let shard = node.shard(0).expect("there is a client handle");
    runtime.spawn(async move { shard.run().await });
    Running { node, views, machines, runtime, _data: data }
}

/// Retries, because the port of a member that has just crashed may still be in use.
fn bind(address: &str) -> TcpListener {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(error) => assert!(Instant::now() < deadline, "cannot bind {address}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn single_member_keeps_acknowledged_writes_after_a_crash() {
    let mut cluster = TestCluster::new(1);
    let leader = cluster.leader();
    assert_eq!(cluster.propose(leader, put("a", "1")), 2);
    assert_eq!(cluster.propose(leader, put("a", "2")), 3);
    assert_eq!(cluster.get(leader, "a").unwrap(), "2");

    cluster.crash(0);
    cluster.start(0, &files());
    cluster.leader();
    assert_eq!(cluster.get(0, "a").unwrap(), "2");
    assert_eq!(cluster.propose(0, put("a", "3")), 4);
}

/// Modifies a stopped member's state as a bad disk might: the rows stay readable, but their values
/// change.
fn corrupt(cluster: &TestCluster, number: usize) {
    let directory = cluster.members[number].directory.path().join("member");
    let tables = &cluster.machine.description().tables;
    let mut state = State::open(&directory, &files(), tables).expect("the state opens");
    let view = state.view();
    let keys = tables.iter().find(|table| table.name == "key").expect("a key table").id;
    let mut rows = Vec::new();
    view.scan(keys, b"", b"", false, &mut |key, row| {
        rows.push((key.to_vec(), row.to_vec()));
        std::ops::ControlFlow::Continue(())
    })
    .expect("a scan");
    let mut overlay = state.overlay();
    for (key, row) in rows {
        let mut kv = proto::mvccpb::KeyValue::decode(&row[..]).expect("a row");
        kv.version += 1;
        overlay.put(keys, &key, &kv.encode_to_vec()).expect("a table");
    }
    state.commit(overlay.into_writes(), view.mark().clone()).expect("a commit");
    state.persist().expect("a disk");
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn diverged_member_detects_it_and_resyncs_from_the_leader() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let diverged = (leader + 1) % 3;
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    let compare = |cluster: &TestCluster, number: usize| {
        let running = cluster.running(number);
        running.runtime.block_on(running.node.compare_digests())
    };
    wait_until("all digests agree", || {
        (0..3).all(|number| compare(&cluster, number) == DigestComparison::Agrees)
    });

    cluster.crash(diverged);
    corrupt(&cluster, diverged);
    cluster.start(diverged, &files());
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "2"));
    wait_until("the member detects its divergence", || {
        matches!(compare(&cluster, diverged), DigestComparison::Differs { .. })
    });
    for healthy in (0..3).filter(|number| *number != diverged) {
        assert_eq!(compare(&cluster, healthy), DigestComparison::Agrees);
    }

    let running = cluster.running(diverged);
    running.runtime.block_on(running.node.quarantine());
    // The member keeps replicating the log, but applies nothing.
    let before = running.views.latest().mark().applied;
    for number in 0..300 {
        cluster.propose(leader, put("b", &number.to_string()));
    }
    assert_eq!(running.views.latest().mark().applied, before);
    let shard = running.shard();
    let rejected = running.runtime.block_on(shard.propose(put("c", "1")));
    assert_eq!(rejected.map(|_| ()), Err(crate::raft::OutOfService::Corrupt.into()));

    wait_until("the member has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    wait_until("the member serves again", || running.node.progress.out_of_service().is_none());
    cluster.propose(diverged, put("a", "3"));
    cluster.expect_equal_states();
    assert_eq!(cluster.get(diverged, "b").unwrap(), "299");
    wait_until("all digests agree again", || {
        (0..3).all(|number| compare(&cluster, number) == DigestComparison::Agrees)
    });
    // The repaired state survives a restart.
    cluster.crash(diverged);
    cluster.start(diverged, &files());
    cluster.propose(cluster.leader(), put("a", "4"));
    cluster.expect_equal_states();
}

#[test]
fn member_serves_during_defragmentation() {
    let cluster = TestCluster::new(1);
    let leader = cluster.leader();
    for number in 0..200 {
        cluster.propose(leader, put(&format!("key{number}"), &"v".repeat(2_000)));
    }
    let running = cluster.running(leader);
    let defragmenting = running.runtime.spawn({
        let node = running.node.clone();
        async move { node.defragment().await }
    });
    let mut written = 0;
    while !defragmenting.is_finished() {
        cluster.propose(leader, put("during", &written.to_string()));
        written += 1;
    }
    running.runtime.block_on(defragmenting).expect("a task").expect("defragmentation succeeds");
    cluster.propose(leader, put("after", "1"));
    assert_eq!(cluster.get(leader, "key7").unwrap().len(), 2_000);
    assert_eq!(cluster.get(leader, "during").unwrap(), (written - 1).to_string());
}

#[test]
fn followers_forward_proposals_and_reads() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.propose(follower, put("a", "1")), 2);
    assert_eq!(cluster.get(leader, "a").unwrap(), "1");
    assert_eq!(cluster.propose(leader, put("a", "2")), 3);
    assert_eq!(cluster.get(follower, "a").unwrap(), "2");
    cluster.expect_equal_states();
}

#[test]
fn members_learn_each_others_names_and_client_urls() {
    let cluster = TestCluster::new(3);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let members = cluster.node(0).raft.members();
        if members
            .iter()
            .all(|member| member.client_urls == [format!("http://client-{}", member.id)])
        {
            assert!(members.iter().all(|member| member.name == format!("m{}", member.id)));
            return;
        }
        assert!(Instant::now() < deadline, "{members:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn failover_loses_no_writes() {
    let mut cluster = TestCluster::new(3);
    for round in 0..3 {
        let leader = cluster.leader();
        let other = (leader + 1) % 3;
        cluster.propose(leader, put("round", &round.to_string()));
        cluster.crash(leader);
        assert_eq!(cluster.get(other, "round").unwrap(), round.to_string());
        cluster.propose(other, put("other", &round.to_string()));
        cluster.start(leader, &files());
        cluster.expect_equal_states();
    }
}

/// A deposed leader may have made a decision that its successor would not, so a command restricted
/// to one term must have no effect in another, on any member.
#[test]
fn term_bound_command_has_no_effect_in_another_term() {
    let mut cluster = TestCluster::new(3);
    // Returns whether the command was applied, or `None` if a leader change lost the response.
    let submit = |cluster: &TestCluster, number: usize, command, term| {
        let running = cluster.running(number);
        let shard = running.shard();
        let outcome = shard.submit(command, term).expect("the queue has room");
        match running.runtime.block_on(outcome) {
            Ok(_) => Some(true),
            Err(ProposeError::TermOver) => Some(false),
            Err(
                ProposeError::TimedOut | ProposeError::LeaderLost | ProposeError::ConnectionLost,
            ) => None,
            Err(error) => panic!("{error:?}"),
        }
    };
    let (mut leader, mut term) = (0, 0);
    wait_until("a leader keeps its term for one command", || {
        leader = cluster.leader();
        term = cluster.node(leader).progress.term();
        submit(&cluster, leader, put("a", "in its term"), term) == Some(true)
    });

    cluster.crash(leader);
    let mut next = leader;
    wait_until("another term has a leader", || {
        next = cluster.leader();
        cluster.node(next).progress.term() > term
    });
    for through in [next, 3 - leader - next] {
        wait_until("the command is rejected for its term", || {
            let is_applied = submit(&cluster, through, put("a", "too late"), term);
            assert_ne!(is_applied, Some(true), "through member {through}");
            is_applied.is_some()
        });
    }
    cluster.start(leader, &files());
    cluster.expect_equal_states();
    assert_eq!(cluster.get(leader, "a").unwrap(), "in its term");
}

/// A file whose syncs can be made to hang. Unsynced writes are lost in a crash.
#[derive(Debug)]
struct StallingFile {
    path: std::path::PathBuf,
    image: Mutex<Vec<u8>>,
    stall: Arc<Stall>,
}

#[derive(Debug, Default)]
struct Stall {
    state: Mutex<StallState>,
    changed: Condvar,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum StallState {
    #[default]
    Working,
    Hanging,
    /// Syncs fail, as after a power loss.
    Dead,
}

/// Which files of a member hang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hangs {
    Both,
    Log,
}

impl Stall {
    fn set(&self, state: StallState) {
        *self.state.lock().unwrap() = state;
        self.changed.notify_all();
    }

    fn backends(stall: &Arc<Stall>, hangs: Hangs) -> FileOpener {
        let stall = stall.clone();
        Arc::new(move |path| {
            let is_log = path.ends_with("log.wal");
            let stall = if is_log || hangs == Hangs::Both { stall.clone() } else { Arc::default() };
            let image = match std::fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                other => other?,
            };
            let path = path.to_owned();
            Ok(Box::new(StallingFile { path, image: Mutex::new(image), stall }))
        })
    }
}

impl instar_storage::testing::StorageBackend for StallingFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.image.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let start = offset as usize;
        out.copy_from_slice(&self.image.lock().unwrap()[start..start + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.image.lock().unwrap().resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let state = self.stall.state.lock().unwrap();
        let state =
            self.stall.changed.wait_while(state, |state| *state == StallState::Hanging).unwrap();
        match *state {
            StallState::Dead => Err(io::Error::other("simulated power loss")),
            _ => std::fs::write(&self.path, &*self.image.lock().unwrap()),
        }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (start, mut image) = (offset as usize, self.image.lock().unwrap());
        let length = image.len().max(start + data.len());
        image.resize(length, 0);
        image[start..start + data.len()].copy_from_slice(data);
        Ok(())
    }
}

/// Puts a key through a leader whose disk hangs, then crashes it. Returns whether the put was
/// acknowledged.
fn acknowledged_without_its_disk(
    cluster: &mut TestCluster,
    leader: usize,
    stalls: &[Arc<Stall>],
) -> bool {
    stalls[leader].set(StallState::Hanging);
    let running = cluster.running(leader);
    let shard = running.shard();
    let command = put("b", "not on the leader's disk");
    let outcome = running.runtime.block_on(shard.propose(command));
    stalls[leader].set(StallState::Dead);
    cluster.crash(leader);
    stalls[leader].set(StallState::Working);
    outcome.is_ok()
}

/// Whether a stopped member's state on disk includes entries that its log has lost.
fn is_ahead_of_its_log(cluster: &TestCluster, number: usize) -> bool {
    let directory = cluster.members[number].directory.path().join("member");
    let (_, log) = Log::open(&directory, &files()).expect("the log opens");
    let tables = &cluster.machine.description().tables;
    let state = State::open(&directory, &files(), tables).expect("the state opens");
    let applied = state.view().mark().applied.map(|applied| applied.index);
    applied > log.last_index
}

/// openraft replicates and commits before the leader's own fsync, and by default a restarted leader
/// resumes its term. A leader that crashed with entries on two followers but not on its own disk
/// would reuse their log IDs. The followers would acknowledge without replacing their entries, and
/// the states would diverge permanently. With `enable_leader_restore: Some(false)` a restarted
/// leader must win an election, which requires those entries.
#[test]
fn restarted_leader_does_not_reuse_log_ids() {
    lose_leader_log_tail(Hangs::Both);
}

/// For the same reason, the state on a leader's disk can be ahead of its log.
#[test]
fn leader_restarts_with_its_state_ahead_of_its_log() {
    lose_leader_log_tail(Hangs::Log);
}

fn lose_leader_log_tail(hangs: Hangs) {
    let stalls: Vec<Arc<Stall>> = (0..3).map(|_| Arc::new(Stall::default())).collect();
    let backends: Vec<FileOpener> =
        stalls.iter().map(|stall| Stall::backends(stall, hangs)).collect();
    let mut cluster = TestCluster::with_backends(&backends);
    let mut leader = cluster.leader();
    cluster.propose(leader, put("a", "on every disk"));
    cluster.expect_equal_states();

    // A leader with a hung disk responds only until it is asked for a vote, so a busy host may need
    // retries.
    let deadline = Instant::now() + TIMEOUT;
    while !acknowledged_without_its_disk(&mut cluster, leader, &stalls) {
        assert!(Instant::now() < deadline, "no leader acknowledged a put without its disk");
        cluster.start(leader, &backends[leader]);
        leader = cluster.leader();
    }
    assert_eq!(is_ahead_of_its_log(&cluster, leader), hangs == Hangs::Log);
    cluster.start(leader, &backends[leader]);

    let next = cluster.leader();
    cluster.propose(next, put("c", "after the restart"));
    cluster.expect_equal_states();
    for member in 0..3 {
        assert_eq!(cluster.get(member, "b").unwrap(), "not on the leader's disk");
        assert_eq!(cluster.get(member, "c").unwrap(), "after the restart");
    }
}

/// A member whose disk fails stops acknowledging and reports why. The others continue, and it
/// catches up once its disk works again.
#[test]
fn disk_failure_stops_only_that_member() {
    let stall = Arc::new(Stall::default());
    let backends = [Stall::backends(&stall, Hangs::Both), files(), files()];
    let mut cluster = TestCluster::with_backends(&backends);
    cluster.propose(cluster.leader(), put("a", "on every disk"));
    cluster.expect_equal_states();

    stall.set(StallState::Dead);
    let propose = |member: usize, key: &str| {
        let running = cluster.running(member);
        let shard = running.shard();
        let proposed = shard.propose(put(key, "on two disks"));
        running.runtime.block_on(async { tokio::time::timeout(TIMEOUT, proposed).await })
    };
    let deadline = Instant::now() + TIMEOUT;
    while !matches!(propose(1, "b"), Ok(Ok(_))) {
        assert!(Instant::now() < deadline, "the other members made no progress");
    }
    let running = cluster.running(0);
    let ended = running.node.raft.ended();
    let ended = running.runtime.block_on(async { tokio::time::timeout(TIMEOUT, ended).await });
    let Ok(ExitReason::Failed(reason)) = ended else {
        panic!("the member did not fail: {ended:?}")
    };
    assert!(reason.contains("simulated power loss"), "{reason}");
    assert!(!matches!(propose(0, "c"), Ok(Ok(_))), "the failed member acknowledged a put");

    cluster.crash(0);
    stall.set(StallState::Working);
    cluster.start(0, &backends[0]);
    cluster.expect_equal_states();
    assert_eq!(cluster.get(0, "b").unwrap(), "on two disks");
}

/// A leader that crashes between the two steps of a change leaves a joint configuration, which
/// needs two quorums for everything. The next leader completes the change, and the removed member
/// learns of it.
#[test]
fn next_leader_finishes_an_incomplete_change() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let own_id = leader as u64 + 1;
    cluster.propose(leader, put("a", "1"));
    let running = cluster.running(leader);
    let raft = running.node.raft.openraft().clone();
    let deadline = Instant::now() + TIMEOUT;
    running.runtime.block_on(async {
        loop {
            let now = raft.metrics().borrow_watched().membership_config.membership().clone();
            let all: BTreeSet<u64> = now.voter_ids().collect();
            let rest = all.iter().copied().filter(|id| *id != own_id).collect();
            let nodes: BTreeMap<u64, Member> =
                now.nodes().map(|(id, member)| (*id, member.clone())).collect();
            let joint = Membership::new(vec![all, rest], nodes).expect("a membership");
            // This is rejected while members are still publishing themselves.
            match raft.append_membership(joint, EntryPayload::Blank, []).await {
                Ok(_) => return,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    cluster.crash(leader);

    let other = (leader + 1) % 3;
    while !cluster.node(other).progress.applied_membership().removed.contains(&own_id) {
        assert!(Instant::now() < deadline, "the change was not finished");
        std::thread::sleep(Duration::from_millis(5));
    }
    let membership = cluster.node(other).progress.applied_membership();
    assert_eq!(membership.stored.membership().get_joint_config().len(), 1);
    assert!(membership.stored.get_node(&own_id).is_none());
    cluster.propose(other, put("a", "2"));

    cluster.start(leader, &files());
    let running = cluster.running(leader);
    let ended = running
        .runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, running.node.raft.ended()).await });
    assert_eq!(ended, Ok(ExitReason::Removed));
}

/// Retries while the cluster counts as unhealthy: a new leader has not heard from all members yet.
fn change_when_healthy(running: &Running, change: MembershipChange) -> Vec<MemberRecord> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match running.runtime.block_on(running.node.raft.change_membership(change.clone())) {
            Ok(members) => return members,
            Err(error) => {
                let is_early = error == ChangeError::Refused(ChangeRefused::Unhealthy);
                assert!(is_early && Instant::now() < deadline, "{error}");
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// etcd 3.5 could apply a membership change, crash, and restart with a different membership,
/// because it wrote its store and its index separately. Here a crashed member either has the change
/// or replays it from the log.
#[test]
fn membership_change_survives_a_full_cluster_crash() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let change = MembershipChange::Add {
        id: 9,
        peer_urls: vec!["http://nobody:1".into()],
        is_learner: true,
    };
    let running = cluster.running(leader);
    let members = change_when_healthy(running, change);
    assert_eq!(members.iter().filter(|member| member.is_learner).count(), 1);
    for number in 0..3 {
        cluster.crash(number);
    }
    for number in 0..3 {
        cluster.start(number, &files());
    }
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    for number in 0..3 {
        let records = cluster.node(number).raft.members();
        assert_eq!(records.iter().map(|record| record.id).collect::<Vec<_>>(), [1, 2, 3, 9]);
        assert!(records[3].is_learner);
    }
    // The removal is recorded too, so the ID cannot be reused.
    let running = cluster.running(leader);
    let node = &running.node;
    assert_eq!(change_when_healthy(running, MembershipChange::Remove { id: 9 }).len(), 3);
    let again = MembershipChange::Add {
        id: 9,
        peer_urls: vec!["http://nobody:1".into()],
        is_learner: true,
    };
    let rejected = running.runtime.block_on(node.raft.change_membership(again)).unwrap_err();
    assert_eq!(rejected, ChangeError::Refused(ChangeRefused::MemberNotFound));
}
