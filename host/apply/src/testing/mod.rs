//! For the tests of this crate and those above it: a replica that applies a log without Raft.

pub mod fake_log;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use instar_raft::handle::RaftChannels;
use instar_raft::membership::AppliedMembership;
use instar_raft::status::MemberStatus;
use instar_raft::types::Entry;
use instar_runtime::{BUILT_IN, Budgets, ComponentRegistry, Outcome, Rejection, Runtime};
use instar_storage::testing::scratch;
use instar_storage::{FileOpener, State, View, files, snapshot};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use proto::instar::kv;
use tokio::sync::mpsc;

use self::fake_log::Log;
use super::host_table::{self, MachineDigest};
use super::observer::Observer;
use super::{Applier, RaftLinks, RecoveredState};
use crate::handles::Handles;

/// The built-in machine with an extra custom section, which gives it another digest.
pub fn twin() -> Vec<u8> {
    let mut component = BUILT_IN.to_vec();
    component.extend_from_slice(&[0, 6, 4, b't', b'w', b'i', b'n', 1]);
    component
}

/// Compiled components, next to the test binary, so that its tests compile each only once. A newer
/// binary empties the directory, because it may compile them differently.
fn cache() -> &'static Path {
    static CACHE: OnceLock<PathBuf> = OnceLock::new();
    CACHE.get_or_init(|| {
        let binary = std::env::current_exe().expect("the test binary");
        let cache = binary.with_extension("compiled");
        let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
        if cache.exists() && modified(&cache) < modified(&binary) {
            fs::remove_dir_all(&cache).expect("the old cache is removed");
        }
        cache
    })
}

/// The registry of one member.
pub fn machines() -> Arc<ComponentRegistry> {
    machines_with(Budgets::SMALL)
}

pub fn machines_with(budgets: Budgets) -> Arc<ComponentRegistry> {
    let runtime = Runtime::with_budgets(Some(cache().to_owned()), budgets).expect("an engine");
    let runtime = runtime.sharing_cache().with_built_in(instar_runtime::BuiltInCode::of_process());
    let runtime = runtime.preferring(instar_config::Environment::OLDEST);
    let machine = runtime.load(BUILT_IN).expect("the built-in machine loads");
    ComponentRegistry::new(runtime, machine, None)
}

/// An entry's response and outcome digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub digest: u128,
    pub response: Result<Bytes, Rejection>,
}

/// Records the result of every entry by index, and the number of commands in each commit.
#[derive(Default)]
pub struct Responses(pub Mutex<BTreeMap<u64, Applied>>, pub Mutex<Vec<usize>>);

impl Observer for Responses {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        self.1.lock().push(outcomes.len());
        let last = view.applied_state().applied_index();
        let first = last + 1 - outcomes.len() as u64;
        let mut responses = self.0.lock();
        for (index, outcome) in (first..).zip(outcomes) {
            let applied = Applied { digest: outcome.digest, response: outcome.response.clone() };
            let before = responses.insert(index, applied.clone());
            // An entry that is applied again after a crash must give the same result.
            assert!(before.is_none_or(|before| before == applied), "entry {index} differs");
        }
    }
}

/// One member's state and `Applier`, without the thread.
pub struct Replica {
    pub id: u64,
    pub directory: tempfile::TempDir,
    files: FileOpener,
    pub machines: Arc<ComponentRegistry>,
    pub responses: Arc<Responses>,
    pub running: Option<Applier>,
    /// The entries that were delivered to this replica.
    pub kept: Arc<Mutex<BTreeMap<u64, Entry>>>,
}

impl Replica {
    pub fn new(id: u64, machines: Arc<ComponentRegistry>) -> Self {
        Self::with_files(id, machines, files())
    }

    pub fn with_files(id: u64, machines: Arc<ComponentRegistry>, files: FileOpener) -> Self {
        let directory = scratch();
        let (responses, kept) = (Arc::default(), Arc::default());
        let mut replica = Self { id, directory, files, machines, responses, running: None, kept };
        replica.start();
        replica.persist();
        replica
    }

    pub fn state(&self) -> PathBuf {
        self.directory.path().join("state")
    }

    /// Starts like a new process, from the files on disk only.
    pub fn start(&mut self) {
        // A new process has no compiled components.
        let built_in = self.machines.compile(BUILT_IN).expect("the built-in machine loads");
        self.machines.set_active(built_in.clone(), None);
        self.machines.retain(|_| false);
        let tables = instar_storage::host_table::with_host_tables(&built_in.description().tables);
        fs::create_dir_all(self.state()).expect("a directory");
        let state = State::open(&self.state(), &self.files, &tables).expect("the state opens");
        let recovered = RecoveredState::new(state, self.machines.clone()).expect("it starts");
        let (view, slots) = (recovered.state.view(), &recovered.running.slots);
        let applied_state = view.applied_state();
        if !slots.active.is_empty() {
            assert_eq!(
                applied_state.machine.as_slice(),
                slots.active,
                "the applied state and the slots disagree"
            );
        }
        let status = Arc::new(MemberStatus::new(applied_state.applied_index()));
        let membership =
            AppliedMembership::decode(&applied_state.membership).expect("a membership");
        status.members.set_applied(membership);
        let kept = self.kept.clone();
        let raft = RaftLinks {
            member_id: self.id,
            handles: Arc::new(Handles::new(1, &self.links(status.clone()))),
            status,
            durable_applied_index: Arc::default(),
            sync_scheduler: Arc::default(),
            read_log: Box::new(move |first, last| {
                let kept = kept.lock();
                Ok(kept.range(first..=last).map(|(_, entry)| entry.clone()).collect())
            }),
        };
        let observers: Vec<Arc<dyn Observer>> = vec![self.responses.clone()];
        self.running = Some(Applier::new(recovered, raft, observers, Duration::from_secs(1)));
    }

    /// Channels that are never used, since these tests propose nothing.
    pub fn links(&self, status: Arc<MemberStatus>) -> RaftChannels {
        let (proposals, _) = mpsc::channel(1);
        let (read_batches, _) = mpsc::channel(1);
        RaftChannels {
            member_id: self.id,
            incarnation: 1,
            request_timeout: Duration::from_secs(5),
            status,
            proposals,
            read_batches,
        }
    }

    pub fn applier(&mut self) -> &mut Applier {
        self.running.as_mut().expect("the replica is running")
    }

    pub fn view(&self) -> Arc<View> {
        self.running.as_ref().expect("the replica is running").state().view()
    }

    pub fn applied_index(&self) -> u64 {
        self.view().applied_state().applied_index()
    }

    pub fn active(&self) -> MachineDigest {
        self.running.as_ref().expect("the replica is running").machine().digest()
    }

    /// The rejection message of an entry, or `None` if it succeeded.
    pub fn rejection(&self, index: u64) -> Option<String> {
        let responses = self.responses.0.lock();
        responses[&index].response.as_ref().err().map(|rejection| rejection.message.clone())
    }

    /// Checks the replica against a model: the active machine, the keys, and which entries
    /// succeeded.
    pub fn expect(
        &self,
        active: MachineDigest,
        keys: &BTreeMap<Bytes, Bytes>,
        accepted: &BTreeMap<u64, bool>,
    ) {
        assert_eq!(self.active(), active, "another machine runs than should");
        assert_eq!(&self.keys(), keys, "a write is lost, or there are others");
        for (index, applied) in self.responses.0.lock().iter() {
            if let Some(accepted) = accepted.get(index) {
                assert_eq!(applied.response.is_ok(), *accepted, "{index}: {applied:?}");
            }
        }
    }

    /// Applies the next entries up to `index` as one batch.
    pub fn apply_to(&mut self, log: &Log, index: u64) {
        let entries = log.entries(self.applied_index() + 1, index);
        if !entries.is_empty() {
            let kept = entries.iter().map(|entry| (entry.log_id.index, entry.clone()));
            self.kept.lock().extend(kept);
            self.applier().apply(entries).expect("it is applied");
        }
    }

    /// Persists all applied entries, and saves a copy of the files for `crash`.
    pub fn persist(&mut self) {
        self.applier().state_mut().persist().expect("it is written");
        copy(&self.state(), &self.directory.path().join("durable"));
    }

    /// Discards everything that was not persisted, and restarts.
    pub fn crash(&mut self) {
        drop(self.running.take());
        fs::remove_dir_all(self.state()).expect("no state");
        copy(&self.directory.path().join("durable"), &self.state());
        self.start();
    }

    /// Makes a machine impossible to load from now on, even if it is active.
    pub fn forbid(&self, machine: MachineDigest) {
        *self.machines.forbidden.lock() = Some(machine);
    }

    /// Undoes `forbid` and replays the skipped entries. Returns whether the replica was stalled.
    pub fn recover(&mut self) -> bool {
        *self.machines.forbidden.lock() = None;
        let was_stalled = self.applier().is_stalled();
        for _ in 0..100 {
            self.applier().resume();
        }
        assert_eq!(self.applier().status().service.out_of_service(), None);
        was_stalled
    }

    /// Installs a snapshot of another replica, as a lagging member does.
    pub fn install(&mut self, from: &Replica) {
        let path = self.directory.path().join("snapshot");
        snapshot::write(&from.view(), &path).expect("a snapshot");
        let received = instar_storage::testing::receive(&path, &instar_storage::files());
        self.applier().install(&received.expect("it is valid")).expect("it is installed");
        self.persist();
    }

    /// All keys and values, as the active machine reads them.
    pub fn keys(&self) -> BTreeMap<Bytes, Bytes> {
        let query = range("\0", "\0");
        let reader = self.running.as_ref().expect("the replica is running").machine().reader();
        let reply = { reader }.query(&self.view(), &query).expect("a response");
        let response = RangeResponse::decode(reply.body).expect("a response");
        response.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect()
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for file in fs::read_dir(from).expect("a directory") {
        let file = file.expect("a file");
        fs::copy(file.path(), to.join(file.file_name())).expect("a copy");
    }
}

/// A query for keys.
pub fn range(key: &'static str, range_end: &'static str) -> Vec<u8> {
    let (key, range_end) = (key.into(), range_end.into());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let etcd = InternalRaftRequest { range: Some(range), ..InternalRaftRequest::default() };
    kv::Request { kind: Some(kv::request::Kind::Etcd(etcd)) }.encode_to_vec()
}

/// Checks that replicas at the same index agree on everything.
pub fn expect_equal(replicas: &[Replica]) {
    let first = &replicas[0];
    let slots = |replica: &Replica| host_table::slots(&*replica.view()).expect("slots");
    for other in &replicas[1..] {
        assert_eq!(first.view().applied_state(), other.view().applied_state(), "marks differ");
        assert_eq!(slots(first), slots(other), "slots differ");
        assert_eq!(first.active(), other.active(), "another machine runs");
        assert_eq!(first.keys(), other.keys(), "keys differ");
        let responses = other.responses.0.lock();
        for (index, applied) in first.responses.0.lock().iter() {
            let same = responses.get(index).is_none_or(|other| other == applied);
            assert!(same, "entry {index}: {applied:?} and {:?}", responses.get(index));
        }
    }
}
