//! Replicas that apply one log, each in batches of its own, and die and come back as they like: what of the protocol
//! does not depend on raft, many times a second.

mod component_gc;
mod disk_faults;
mod environments;
mod failure_policies;
mod fake_cluster;
mod fake_log;
mod faulty_machines;
mod leader_tasks;
mod module_alarms;
mod module_bench;
mod module_removal;
mod random_migrations;
mod random_modules;
mod random_requests;
mod random_upgrades;
mod replay;
mod snapshots;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use instar_storage::testing::scratch;
use instar_storage::{State, View, files, snapshot};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use proto::instar::kv;
use tokio::sync::mpsc;

use self::fake_log::Log;
use super::Applier;
use super::active::ActiveComponents;
use super::digests::{Digest, DigestHistory};
use super::events::feed::EventFeed;
use super::machine::commands::{self as machine_commands, MachineDigest};
use super::observer::Observer;
use crate::apply::handles::Handles;
use crate::raft::clock::ReplicatedClock;
use crate::raft::handle::RaftChannels;
use crate::raft::membership::AppliedMembership;
use crate::raft::status::MemberStatus;
use crate::raft::types::Entry;
use crate::runtime::{BUILT_IN, Budgets, ComponentRegistry, Outcome, Rejection, Runtime};

/// The built-in machine with a section that means nothing: another component, another digest.
pub(crate) fn twin() -> Vec<u8> {
    let mut component = BUILT_IN.to_vec();
    component.extend_from_slice(&[0, 6, 4, b't', b'w', b'i', b'n', 1]);
    component
}

fn machines(cache: &Path) -> Arc<ComponentRegistry> {
    let runtime = Runtime::with_budgets(Some(cache.to_owned()), Budgets::SMALL).expect("an engine");
    let machine = runtime.load(BUILT_IN).expect("the built-in machine loads");
    ComponentRegistry::new(runtime, machine, None)
}

/// What an entry was answered, and the state's digest with it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Applied {
    digest: u128,
    response: Result<Bytes, Rejection>,
}

/// Notes every answer by its index.
#[derive(Default)]
struct Answers(Mutex<BTreeMap<u64, Applied>>);

impl Observer for Answers {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        let last = view.mark().applied_index();
        let first = last + 1 - outcomes.len() as u64;
        let mut answers = self.0.lock().expect("nobody panics");
        for (index, outcome) in (first..).zip(outcomes) {
            let applied = Applied { digest: outcome.digest, response: outcome.response.clone() };
            let before = answers.insert(index, applied.clone());
            // Applied again after a crash, it is the same.
            assert!(before.is_none_or(|before| before == applied), "entry {index} differs");
        }
    }
}

/// One member's state and apply thread, without the thread.
struct Replica {
    id: u64,
    directory: tempfile::TempDir,
    machines: Arc<ComponentRegistry>,
    answers: Arc<Answers>,
    running: Option<Applier>,
    /// The log as far as it was handed to it.
    kept: Arc<Mutex<BTreeMap<u64, Entry>>>,
}

impl Replica {
    fn new(id: u64, machines: Arc<ComponentRegistry>) -> Self {
        let directory = scratch();
        let (answers, kept) = (Arc::default(), Arc::default());
        let mut replica = Self { id, directory, machines, answers, running: None, kept };
        replica.start();
        replica.persist();
        replica
    }

    fn state(&self) -> PathBuf {
        self.directory.path().join("state")
    }

    /// As a process starts: from what is on disk, and nothing else.
    fn start(&mut self) {
        // What an earlier process had compiled is gone.
        let built_in = self.machines.compile(BUILT_IN).expect("the built-in machine loads");
        self.machines.set_active(built_in.clone(), None);
        self.machines.retain(|_| false);
        let tables = instar_storage::host_table::with_host_tables(&built_in.description().tables);
        fs::create_dir_all(self.state()).expect("a directory");
        let state = State::open(&self.state(), &files(), &tables).expect("the state opens");
        let started = super::active::RecoveredState::new(state, self.machines.clone());
        let super::active::RecoveredState { state, running, stall, .. } =
            started.expect("it starts");
        let ActiveComponents { machine, slots, modules } = running;
        let view = state.view();
        let mark = view.mark();
        if !slots.active.is_empty() {
            assert_eq!(mark.machine.as_slice(), slots.active, "the mark and the slots disagree");
        }
        let applied_index = mark.applied_index();
        let progress = Arc::new(MemberStatus::new(applied_index));
        let membership = AppliedMembership::decode(&mark.membership).expect("a membership");
        progress.set_applied_membership(membership);
        let digests = DigestHistory::default();
        digests.restart_from(Digest { index: applied_index, digest: mark.digest });
        let (stall, reason) = stall.unzip();
        progress.set_stalled(reason);
        let kept = self.kept.clone();
        self.running = Some(Applier {
            own_id: self.id,
            slow_apply: Duration::from_secs(1),
            machine,
            machines: self.machines.clone(),
            slots,
            modules,
            shards: Arc::new(Handles::new(1, &self.links(progress.clone()))),
            progress,
            clock: Arc::new(ReplicatedClock::starting_at(mark.time_ms)),
            feed: Arc::new(EventFeed::new(mark.revision, 1)),
            durable_applied_index: Arc::default(),
            log_pace: Arc::default(),
            observers: vec![self.answers.clone()],
            digests: Arc::new(digests),
            shadows: Arc::default(),
            arrivals: Arc::default(),
            passed_over_index: 0,
            stall,
            backlog: Box::new(move |first, last| {
                let kept = kept.lock().expect("nobody panics");
                Ok(kept.range(first..=last).map(|(_, entry)| entry.clone()).collect())
            }),
            state,
        });
    }

    /// Nobody proposes anything here.
    fn links(&self, progress: Arc<MemberStatus>) -> RaftChannels {
        let (proposals, _) = mpsc::channel(1);
        let (read_rounds, _) = mpsc::channel(1);
        RaftChannels {
            member_id: self.id,
            incarnation: 1,
            request_timeout: Duration::from_secs(5),
            progress,
            proposals,
            read_rounds,
        }
    }

    fn applier(&mut self) -> &mut Applier {
        self.running.as_mut().expect("it runs")
    }

    fn view(&self) -> Arc<View> {
        self.running.as_ref().expect("it runs").state.view()
    }

    fn applied_index(&self) -> u64 {
        self.view().mark().applied_index()
    }

    fn active(&self) -> MachineDigest {
        self.running.as_ref().expect("it runs").machine.digest()
    }

    /// What an entry was refused with; none if it was carried out.
    fn refusal(&self, index: u64) -> Option<String> {
        let answers = self.answers.0.lock().expect("nobody panics");
        answers[&index].response.as_ref().err().map(|refusal| refusal.message.clone())
    }

    /// It is what a model of the log says: which machine runs, the keys, and whether each entry is carried out.
    fn expect(
        &self,
        active: MachineDigest,
        keys: &BTreeMap<Bytes, Bytes>,
        accepted: &BTreeMap<u64, bool>,
    ) {
        assert_eq!(self.active(), active, "another machine runs than should");
        assert_eq!(&self.keys(), keys, "a write is lost, or there are others");
        for (index, applied) in self.answers.0.lock().expect("nobody panics").iter() {
            if let Some(accepted) = accepted.get(index) {
                assert_eq!(applied.response.is_ok(), *accepted, "{index}: {applied:?}");
            }
        }
    }

    /// Applies the next entries of the log, up to this one, as one batch.
    fn apply_to(&mut self, log: &Log, index: u64) {
        let entries = log.entries(self.applied_index() + 1, index);
        if !entries.is_empty() {
            let kept = entries.iter().map(|entry| (entry.log_id.index, entry.clone()));
            self.kept.lock().expect("nobody panics").extend(kept);
            self.applier().apply(entries).expect("it is applied");
        }
    }

    /// Brings everything applied to disk, and keeps what a crash would leave.
    fn persist(&mut self) {
        self.applier().state.persist().expect("it is written");
        copy(&self.state(), &self.directory.path().join("durable"));
    }

    /// Loses everything that was not brought to disk, and starts again.
    fn crash(&mut self) {
        drop(self.running.take());
        fs::remove_dir_all(self.state()).expect("no state");
        copy(&self.directory.path().join("durable"), &self.state());
        self.start();
    }

    /// From now on it cannot come by this machine, though it may be running it.
    fn forbid(&self, machine: MachineDigest) {
        *self.machines.forbidden.lock().expect("nobody panics") = Some(machine);
    }

    /// It can run everything again, and applies what it has passed over. Says whether there was anything to recover from.
    fn recover(&mut self) -> bool {
        *self.machines.forbidden.lock().expect("nobody panics") = None;
        let was_stalled = self.applier().stall.is_some();
        for _ in 0..100 {
            self.applier().resume();
        }
        assert_eq!(self.applier().progress.out_of_service(), None);
        was_stalled
    }

    /// Takes over another one's state, as a member does that the log has left behind.
    fn install(&mut self, from: &Replica) {
        let path = self.directory.path().join("snapshot");
        snapshot::write(&from.view(), &path).expect("a snapshot");
        self.applier().install(&path).expect("it is installed");
        self.persist();
    }

    /// Every key and its value, as the machine that runs reads them.
    fn keys(&self) -> BTreeMap<Bytes, Bytes> {
        let query = range("\0", "\0");
        let reader = self.running.as_ref().expect("it runs").machine.reader();
        let answer = { reader }.query(&self.view(), &query).expect("it answers");
        let response = RangeResponse::decode(answer.body).expect("a response");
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
fn range(key: &'static str, range_end: &'static str) -> Vec<u8> {
    let (key, range_end) = (key.into(), range_end.into());
    let range = RangeRequest { key, range_end, ..RangeRequest::default() };
    let etcd = InternalRaftRequest { range: Some(range), ..InternalRaftRequest::default() };
    kv::Request { kind: Some(kv::request::Kind::Etcd(etcd)) }.encode_to_vec()
}

/// All that two replicas at the same entry must agree on.
fn expect_equal(replicas: &[Replica]) {
    let first = &replicas[0];
    let slots = |replica: &Replica| machine_commands::slots(&*replica.view()).expect("slots");
    for other in &replicas[1..] {
        assert_eq!(first.view().mark(), other.view().mark(), "marks differ");
        assert_eq!(slots(first), slots(other), "slots differ");
        assert_eq!(first.active(), other.active(), "another machine runs");
        assert_eq!(first.keys(), other.keys(), "keys differ");
        let answers = other.answers.0.lock().expect("nobody panics");
        for (index, applied) in first.answers.0.lock().expect("nobody panics").iter() {
            let same = answers.get(index).is_none_or(|other| other == applied);
            assert!(same, "entry {index}: {applied:?} and {:?}", answers.get(index));
        }
    }
}
