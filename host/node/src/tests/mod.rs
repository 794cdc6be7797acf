//! In-process clusters with real sockets and files, for scenarios that the end-to-end tests cannot
//! arrange.
//!
//! This file has the test harness. Each submodule covers one subject.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_raft::openraft::async_runtime::watch::WatchReceiver;
use instar_raft::openraft::entry::EntryPayload;
use parking_lot::{Condvar, Mutex, MutexGuard};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RangeRequest};
use proto::instar::kv;

mod disk_faults;
mod divergence;
mod lazy_replication;
mod leader_transfer;
mod member_removal;
mod membership;
mod on_disk_format;
mod openraft_faults;
mod peer_liveness;
mod power_loss;
mod prepare;
mod replication;
mod snapshots;
mod stall;

use instar_apply::MachineDigest;
use instar_apply::active::RecoveredState;
use instar_apply::digests::DigestComparison;
use instar_apply::handles::Handle;
use instar_raft::RaftOptions;
use instar_raft::error::{ExitReason, ProposeError};
use instar_raft::membership::{ChangePolicy, ChangeRejected, MemberRecord, MembershipChange};
use instar_raft::reconfigure::changer::ChangeError;
use instar_raft::transport::client::LocalIdentity;
use instar_raft::types::{Member, Membership};
use instar_runtime::{BUILT_IN, BuiltInCode, ComponentRegistry, Machine, Runtime};
use instar_storage::host_table::with_host_tables;
use instar_storage::{DataDir, FileOpener, Identity, Log, State, Tables, Views, files};

use super::{Node, NodeOptions};

/// On a busy host, compiling a state machine on three members takes over 20 s.
const TIMEOUT: Duration = Duration::from_secs(120);

fn machine() -> Machine {
    Runtime::new(None)
        .and_then(|runtime| runtime.with_built_in(BuiltInCode::of_process()).load(BUILT_IN))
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
    fn handle(&self) -> Arc<Handle> {
        self.node.handle(0).expect("there is a client handle")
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
        let cluster_lock = CLUSTER_LOCK.lock();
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
                advertised_peer_urls: Vec::new(),
                own: LocalIdentity {
                    cluster_id: 7,
                    member_id: id,
                    data_incarnation: [id as u8; 16],
                },
                name: format!("m{id}"),
                client_urls: vec![format!("http://client-{id}")],
                placement: Default::default(),
                initial_members: initial.clone(),
                heartbeat_interval_ms: 100,
                election_timeout_ms: 1_000,
                snapshot_entries: 100,
                kept_entries: 100,
                kept_bytes: u64::MAX,
                log_cache_bytes: 1 << 20,
                memory_bytes: None,
                directory: snapshots.with_file_name(""),
                snapshot_directory: snapshots.clone(),
                client_runtimes: 1,
                request_timeout: Duration::from_secs(7),
                process_incarnation: rand::random(),
                auto_join: None,
                change_policy: ChangePolicy { strict: true, max_learners: 1 },
                force_new_cluster: false,
                connector: instar_raft::PeerConnector::new(
                    &Default::default(),
                    None,
                    Duration::ZERO,
                )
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
        *machines.forbidden.lock() = member.forbidden;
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
                    && running.node.status.leader.is_leader()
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
        let handle = running.handle();
        let outcome =
            running.runtime.block_on(handle.propose(command)).expect("the command is applied");
        outcome.response.expect("the command is accepted");
        outcome.revision
    }

    /// Reads a key linearizably through one member.
    fn get(&self, number: usize, key: &str) -> Option<Bytes> {
        let running = self.running(number);
        let handle = running.handle();
        running.runtime.block_on(handle.read_index()).expect("a quorum responds");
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
            let applied_states: Vec<_> = self
                .members
                .iter()
                .filter_map(|member| member.running.as_ref())
                .map(|running| running.views.latest().applied_state().clone())
                .collect();
            let converged =
                applied_states.windows(2).all(|pair| pair[0].applied == pair[1].applied);
            if converged {
                assert!(
                    applied_states.windows(2).all(|pair| pair[0].digest == pair[1].digest),
                    "{applied_states:?}"
                );
                return;
            }
            assert!(Instant::now() < deadline, "the members did not converge: {applied_states:?}");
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
    let socket = instar_net::socket::Listening::Tcp(bind(peer_address));
    let listener = instar_raft::PeerListener { socket, acceptor: None };
    let node = runtime
        .block_on(Node::start(
            NodeOptions {
                memory_bytes: None,
                raft: options,
                slow_apply: Duration::from_secs(1),
                upgrade: Default::default(),
            },
            log,
            replica,
            Vec::new(),
            vec![listener],
        ))
        .expect("the member starts");
    let handle = node.handle(0).expect("there is a client handle");
    runtime.spawn(async move { handle.run().await });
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

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Retries while the cluster counts as unhealthy: a new leader has not heard from all members yet.
fn change_when_healthy(running: &Running, change: MembershipChange) -> Vec<MemberRecord> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match running.runtime.block_on(running.node.raft.change_membership(change.clone())) {
            Ok(members) => return members,
            Err(error) => {
                let is_early = error == ChangeError::Rejected(ChangeRejected::Unhealthy);
                assert!(is_early && Instant::now() < deadline, "{error}");
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
