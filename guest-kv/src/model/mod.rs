//! A reference model of etcd's semantics, and a randomised test that compares a state machine with
//! it.
//!
//! A run generates steps from a seed, executes them on both, and compares everything observable:
//! admissions, responses (byte for byte), revisions, events and rows. It is split into episodes
//! that each start with a fresh state machine, so a failure can be shrunk by replaying its episode
//! with steps removed.
//!
//! The state machine is any `Subject`: this library on in-memory tables, or, in the host's tests,
//! the component running in the real host.

pub mod auth;
mod checks;
mod generate;
mod leases;
mod native;
mod store;

pub use native::NativeSubject;
pub use store::Store;

use std::sync::atomic::{AtomicU64, Ordering};

use prost::Message;
use proto::etcdserverpb::InternalRaftRequest;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{MaintenanceStep, Request};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::tables::{KEY, LEASE, Table};
use crate::{Admission, Answered, Entry, Outcome, Rejection, RequestLimits, Route};
use checks::ExpectedError;

/// Steps per episode.
const EPISODE_STEPS: u64 = 2000;
/// The maximum number of replays when shrinking a failed episode.
const SHRINK_REPLAYS: u32 = 400;

/// A state machine under test. It starts with an empty store.
pub trait Subject {
    fn admit(&mut self, request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection>;
    fn apply(&mut self, entry: Entry<'_>) -> Outcome;
    /// Also returns the response body.
    fn query(&mut self, request: &[u8]) -> Result<(Answered, Vec<u8>), Rejection>;
    fn next_task(&mut self) -> Option<Vec<u8>>;
    /// Discards and rebuilds the derived tables. Fails if the result differs from the original.
    fn restart(&mut self) -> Result<(), String>;
    /// Runs the state machine's consistency check to completion.
    fn check(&mut self) -> Result<(), String>;
    /// The rows of a durable table.
    fn rows(&mut self, table: Table) -> Vec<(Vec<u8>, Vec<u8>)>;
}

/// One step of an episode.
#[derive(Debug, Clone)]
pub enum Step {
    /// A request, routed as admission decides.
    Request(Request),
    /// A request that is applied without admission.
    Apply(Request),
    /// A request with its last byte removed.
    Truncated(Request),
    /// The command returned by `next_task`, if any.
    Task,
    Restart,
    Check,
}

/// Runs episodes until `steps` steps have been taken. An error gives the seed, the mismatch and the
/// shrunk steps.
pub fn run<S: Subject>(seed: u64, steps: u64, new: impl Fn() -> S) -> Result<(), String> {
    let episodes = steps.div_ceil(EPISODE_STEPS);
    for episode in 0..episodes {
        let count = EPISODE_STEPS.min(steps - episode * EPISODE_STEPS);
        if let Err((taken, _)) = generate_episode(seed.wrapping_add(episode), count, new()) {
            let shrunk = shrink(taken, &new);
            let difference = replay(&shrunk, new()).err().unwrap_or_default();
            let mut text = format!("seed {seed}, episode {episode}: {difference}\nafter:\n");
            for step in &shrunk {
                text.push_str(&format!("  {step:?}\n"));
            }
            return Err(text);
        }
    }
    Ok(())
}

/// Like `run`, on all cores. `new` receives the episode's seed; a run with that seed starts with
/// the same episode.
pub fn run_on_all_cores<S: Subject>(
    seed: u64,
    steps: u64,
    new: impl Fn(u64) -> S + Sync,
) -> Result<(), String> {
    let next = AtomicU64::new(0);
    let work = || {
        loop {
            let first_step = next.fetch_add(EPISODE_STEPS, Ordering::Relaxed);
            if first_step >= steps {
                return Ok(());
            }
            let seed = seed.wrapping_add(first_step / EPISODE_STEPS);
            run(seed, EPISODE_STEPS.min(steps - first_step), || new(seed)).inspect_err(|_| {
                next.store(steps, Ordering::Relaxed);
            })?;
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        results
            .into_iter()
            .try_for_each(|one| one.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn generate_episode<S: Subject>(
    seed: u64,
    count: u64,
    subject: S,
) -> Result<(), (Vec<Step>, String)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(subject);
    let mut taken = Vec::new();
    for _ in 0..count {
        let hints = generate::Hints {
            revision: pair.model.revision,
            compacted: pair.model.compacted,
            // Some episodes give few keys a long history.
            keys: if seed.is_multiple_of(3) { 3 } else { usize::MAX },
            compactions: !seed.is_multiple_of(5),
            leases: pair.model.leases.granted(),
        };
        let step = generate::step(&mut rng, &hints);
        // Only some episodes reach the operation limit.
        pair.operations = if seed.is_multiple_of(4) { 3 } else { 128 };
        taken.push(step.clone());
        if rng.random_bool(0.01) {
            taken.push(Step::Check);
        }
        if let Err(difference) = pair.take(&step) {
            return Err((taken, difference));
        }
    }
    taken.push(Step::Check);
    pair.take(&Step::Check).map_err(|difference| (taken, difference))
}

fn replay<S: Subject>(steps: &[Step], subject: S) -> Result<(), String> {
    let mut pair = Pair::new(subject);
    steps.iter().try_for_each(|step| pair.take(step))
}

/// Removes ever smaller chunks of steps while the rest still fails, for at most `SHRINK_REPLAYS`
/// replays.
fn shrink<S: Subject>(mut steps: Vec<Step>, new: &impl Fn() -> S) -> Vec<Step> {
    let mut replays_left = SHRINK_REPLAYS;
    let mut chunk = steps.len().div_ceil(2);
    while chunk > 0 {
        let mut at = 0;
        while at < steps.len() && replays_left > 0 {
            replays_left -= 1;
            let rest = [&steps[..at], &steps[steps.len().min(at + chunk)..]].concat();
            if replay(&rest, new()).is_err() {
                steps = rest;
            } else {
                at += chunk;
            }
        }
        chunk /= 2;
    }
    steps
}

/// The state machine under test and the model.
struct Pair<S> {
    subject: S,
    model: Store,
    index: u64,
    operations: u32,
    /// Whether a compaction may have rows to remove.
    pending: bool,
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, machine: T, model: T) -> Result<(), String> {
    if machine == model {
        return Ok(());
    }
    Err(format!("{what}:\n  machine {machine:?}\n  model   {model:?}"))
}

fn rejection<T>(result: Result<T, ExpectedError>) -> Result<T, Rejection> {
    result.map_err(|(code, message)| Rejection { code, message: message.to_owned() })
}

impl<S: Subject> Pair<S> {
    fn new(subject: S) -> Self {
        Pair { subject, model: Store::default(), index: 0, operations: 128, pending: false }
    }

    fn take(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Request(request) => self.serve(request),
            Step::Apply(request) => self.apply(request),
            Step::Truncated(request) => self.check_truncated(request),
            Step::Task => self.take_task(),
            Step::Restart => self.subject.restart(),
            Step::Check => self.check(),
        }
    }

    fn serve(&mut self, request: &Request) -> Result<(), String> {
        let bytes = request.encode_to_vec();
        let limits = RequestLimits { operations: self.operations };
        let admission = self.subject.admit(&bytes, limits);
        let expected = rejection(admit(request, self.operations));
        same("route", admission.clone().map(|a| a.route), expected)?;
        match admission.map(|a| a.route) {
            Ok(Route::Write) => self.apply(request),
            Ok(Route::Read | Route::LocalRead) => self.query(request, &bytes),
            Err(_) => {
                // `apply` must reject whatever `admit` rejects, except for the operation limit.
                let unlimited = RequestLimits { operations: u32::MAX };
                if self.subject.admit(&bytes, unlimited).is_err() {
                    let outcome = self.apply_bytes(&bytes);
                    same("rejected", outcome.response.is_err(), true)?;
                    same("revision", outcome.revision, self.model.revision as u64)?;
                }
                Ok(())
            }
        }
    }

    fn apply(&mut self, request: &Request) -> Result<(), String> {
        let before = self.model.revision;
        let (response, lease_events) = match self.model.lease_command(request, self.index + 1) {
            Some(Ok((body, events))) => (Ok(body), Some(events)),
            Some(Err(rejected)) => (rejection(Err(rejected)), None),
            None => (rejection(self.model_apply(request)), None),
        };
        let outcome = self.apply_bytes(&request.encode_to_vec());
        same("response", outcome.response, response)?;
        same("revision", outcome.revision, self.model.revision as u64)?;
        same("pending", outcome.task_pending, self.pending)?;
        let events: Vec<_> = outcome.events.into_iter().map(|row| (row.table, row.key)).collect();
        let expected = lease_events.unwrap_or_else(|| {
            let changed = self.model.revision > before;
            let keys = changed.then(|| self.model.row_keys_at(self.model.revision));
            keys.into_iter().flatten().map(|key| (KEY, key)).collect()
        });
        same("events", events, expected)
    }

    fn apply_bytes(&mut self, command: &[u8]) -> Outcome {
        self.index += 1;
        self.subject.apply(Entry { index: self.index, time_ms: self.index, command })
    }

    fn model_apply(&mut self, request: &Request) -> Result<Vec<u8>, ExpectedError> {
        let Some(Kind::Etcd(etcd)) = &request.kind else {
            return Err((3, "not an etcd command"));
        };
        if let Some(put) = &etcd.put {
            let response = self.model.put(put)?;
            return Ok(
                proto::etcdserverpb::PutResponse { header: None, ..response }.encode_to_vec()
            );
        }
        if let Some(delete) = &etcd.delete_range {
            let mut response = self.model.delete_range(delete)?;
            response.header = None;
            return Ok(response.encode_to_vec());
        }
        if let Some(txn) = &etcd.txn {
            let mut response = self.model.txn(txn)?;
            response.header = None;
            return Ok(response.encode_to_vec());
        }
        if let Some(compaction) = &etcd.compaction {
            self.model.compact(compaction.revision)?;
            self.pending = true;
            return Ok(Vec::new());
        }
        Err((12, "instar: the state machine does not know this request"))
    }

    fn query(&mut self, request: &Request, bytes: &[u8]) -> Result<(), String> {
        let answered = self.subject.query(bytes);
        match &request.kind {
            Some(Kind::Etcd(InternalRaftRequest { range: Some(range), .. })) => {
                let expected = self.model.range(range).map(|mut response| {
                    response.header = None;
                    response.encode_to_vec()
                });
                self.compare_response(answered, expected)
            }
            Some(Kind::Etcd(InternalRaftRequest { txn: Some(txn), .. })) => {
                let expected = self.model.txn(txn).map(|mut response| {
                    response.header = None;
                    response.encode_to_vec()
                });
                self.compare_response(answered, expected)
            }
            Some(Kind::HashKv(hash)) => {
                let expected = self.model.hash_kv(hash.revision).map(|hash| hash.encode_to_vec());
                self.compare_response(answered, expected)
            }
            Some(Kind::RangeStreamStep(step)) => {
                let range = step.range.clone().unwrap_or_default();
                let expected = self.model.range_stream(&range, step.target_bytes);
                self.compare_stream(answered, expected)
            }
            Some(Kind::LeaseTimeToLive(ttl)) => {
                let expected = self.model.time_to_live(ttl).map(|answer| answer.encode_to_vec());
                self.compare_response(answered, expected)
            }
            Some(Kind::LeaseLeases(_)) => {
                let expected = self.model.leases.list().encode_to_vec();
                self.compare_response(answered, Ok(expected))
            }
            // The model does not predict the value of Hash.
            _ => answered.map(|_| ()).map_err(|rejection| format!("rejected: {rejection:?}")),
        }
    }

    fn compare_response(
        &self,
        answered: Result<(Answered, Vec<u8>), Rejection>,
        expected: Result<Vec<u8>, ExpectedError>,
    ) -> Result<(), String> {
        let answered = answered.map(|(answered, body)| (answered.revision, answered.next, body));
        let revision = self.model.revision as u64;
        same("response", answered, rejection(expected).map(|body| (revision, None, body)))
    }

    fn compare_stream(
        &mut self,
        first: Result<(Answered, Vec<u8>), Rejection>,
        expected: Result<Vec<proto::etcdserverpb::RangeResponse>, ExpectedError>,
    ) -> Result<(), String> {
        let (mut bodies, mut step) = (Vec::new(), first);
        let machine = loop {
            match step {
                Ok((answered, body)) => {
                    same("stream revision", answered.revision, self.model.revision as u64)?;
                    bodies.push(body);
                    match answered.next {
                        Some(next) => step = self.subject.query(&next),
                        None => break Ok(bodies),
                    }
                }
                Err(rejection) => break Err(rejection),
            }
        };
        let expected = expected.map(|messages| {
            let body = |message| proto::etcdserverpb::RangeResponse { header: None, ..message };
            messages.into_iter().map(|message| body(message).encode_to_vec()).collect()
        });
        same("stream", machine, rejection(expected))
    }

    fn check_truncated(&mut self, request: &Request) -> Result<(), String> {
        let mut bytes = request.encode_to_vec();
        bytes.pop();
        let limits = RequestLimits { operations: self.operations };
        same("code", self.subject.admit(&bytes, limits).map_err(|r| r.code), Err(13))?;
        same("code", self.subject.query(&bytes).map_err(|r| r.code), Err(13))?;
        same("code", self.apply_bytes(&bytes).response.map_err(|r| r.code), Err(13))
    }

    fn take_task(&mut self) -> Result<(), String> {
        let mut task = self.subject.next_task();
        let maintenance = Request { kind: Some(Kind::MaintenanceStep(MaintenanceStep {})) };
        while let Some(command) = task.take_if(|task| *task == maintenance.encode_to_vec()) {
            same("maintenance", self.apply_bytes(&command).response, Ok(Vec::new()))?;
            task = self.subject.next_task();
        }
        same("task", task.is_some(), self.pending)?;
        if let Some(command) = task {
            // A step must work with any row limit.
            let command = self.shorten_step(&command)?;
            let outcome = self.apply_bytes(&command);
            same("step rejected", outcome.response.is_err(), false)?;
            same("step events", outcome.events.len(), 0)?;
            same("step revision", outcome.revision, self.model.revision as u64)?;
            self.pending = outcome.task_pending;
        }
        Ok(())
    }

    fn shorten_step(&self, command: &[u8]) -> Result<Vec<u8>, String> {
        let mut request = Request::decode(command).map_err(|error| format!("task: {error}"))?;
        if let Some(Kind::CompactionStep(step)) = &mut request.kind {
            same("task revision is compacted", step.revision <= self.model.compacted, true)?;
            step.row_limit = (self.index % 23) as u32;
        }
        Ok(request.encode_to_vec())
    }

    /// Finishes any compaction, then checks that the rows match the model.
    fn check(&mut self) -> Result<(), String> {
        self.subject.check()?;
        while self.pending {
            self.take_task()?;
        }
        self.subject.check()?;
        same("leases", self.subject.rows(LEASE), self.model.leases.rows())?;
        same("rows", self.subject.rows(KEY), self.model.rows())
    }
}

/// The expected route of a request.
fn admit(request: &Request, operations: u32) -> Result<Route, ExpectedError> {
    let route = |serializable| if serializable { Route::LocalRead } else { Route::Read };
    match &request.kind {
        Some(Kind::Etcd(etcd)) => admit_etcd(etcd, operations),
        Some(Kind::RangeStreamStep(step)) => {
            let range = step.range.clone().unwrap_or_default();
            checks::check_range_stream(&range)?;
            Ok(route(range.serializable || step.pinned_revision != 0))
        }
        Some(Kind::HashKv(_) | Kind::Hash(_) | Kind::WatchStep(_)) => Ok(Route::LocalRead),
        Some(Kind::LeaseTimeToLive(_) | Kind::LeaseLeases(_)) => Ok(Route::LocalRead),
        Some(Kind::AuthCheck(_) | Kind::AuthUser(_)) => Ok(Route::LocalRead),
        Some(
            Kind::CompactionStep(_)
            | Kind::LeaseExpiry(_)
            | Kind::MaintenanceStep(_)
            | Kind::ChangeTenant(_),
        ) => Ok(Route::Write),
        Some(Kind::ListTenants(_)) => Ok(Route::Read),
        None => Err((12, "instar: the state machine does not know this request")),
    }
}

fn admit_etcd(etcd: &InternalRaftRequest, operations: u32) -> Result<Route, ExpectedError> {
    use proto::etcdserverpb::request_op::Request as Op;
    if let Some(range) = &etcd.range {
        checks::check_range(range)?;
        return Ok(if range.serializable { Route::LocalRead } else { Route::Read });
    }
    if let Some(put) = &etcd.put {
        checks::check_put(put)?;
        return Ok(Route::Write);
    }
    if let Some(delete) = &etcd.delete_range {
        checks::check_delete_range(delete)?;
        return Ok(Route::Write);
    }
    if let Some(txn) = &etcd.txn {
        checks::check_txn(txn, i64::from(operations))?;
        checks::check_overlaps(&txn.success)?;
        checks::check_overlaps(&txn.failure)?;
        let ranges: Option<Vec<_>> = txn
            .success
            .iter()
            .chain(&txn.failure)
            .map(|op| match &op.request {
                Some(Op::RequestRange(range)) => Some(range.serializable),
                _ => None,
            })
            .collect();
        return Ok(match ranges {
            None => Route::Write,
            Some(serializable) if serializable.iter().all(|s| *s) => Route::LocalRead,
            Some(_) => Route::Read,
        });
    }
    if let Some(grant) = &etcd.lease_grant {
        leases::check_grant(grant)?;
        return Ok(Route::Write);
    }
    let other_writes =
        etcd.compaction.is_some() || etcd.lease_revoke.is_some() || etcd.lease_checkpoint.is_some();
    if other_writes {
        return Ok(Route::Write);
    }
    Err((12, "instar: the state machine does not know this request"))
}
