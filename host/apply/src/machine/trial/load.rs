//! The requests that run during and after a trial migration.
//!
//! There are three sources:
//! - The generated workload, on keys that the migration reaches first and last.
//! - A sample of the stored keys, each overwritten, deleted and created again with its own value. These exercise
//!   the state machine's rules for the prefixes in real use, even in an idle cluster.
//! - The most recent requests of clients. Their keys exist already, so some are also repeated after
//!   a delete, to exercise the creation of a key.
//!
//! Invariant: any fault fails the trial, because after `finalise` no other machine could serve the request.
//!
//! The generated keys are under `!conformance/` and `~conformance/`. The sample has up to 50 stored keys, and up to 50
//! recent requests are repeated after a delete. If the migration has only one step, the requests run before and after
//! it. The trial then compacts up to about 300,000 revisions, and runs the rebuild and `check`. It also fails if the
//! state machine keeps state in memory, or uses more fuel than probation allows. The plan that `deploy` prints counts
//! only requests that were not rejected.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{CallError, Entry, LocalFailure, Machine, Outcome, QueryError};
use instar_storage::{StorageError, Tables, View};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{self as pb, PutRequest, RangeRequest};
use proto::instar::v1::migration_load::Requests;
use proto::mvccpb::KeyValue;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::driver::Trial;
use super::requests::{IntoKind, Keys, compact, etcd_request, recreating, without_comparisons};
use super::workload;
use crate::internal_request::internal_request;
use crate::machine::readable;
use crate::machine::whole_state::{Progress, Unproven, count_rows, step_limit};

/// They sort before and after nearly all keys, and no machine is likely to have rules for them.
const OUTER_PREFIXES: [&str; 2] = ["!conformance/", "~conformance/"];
const COMMANDS_PER_PREFIX: usize = 60;
/// The revisions at which a key is sampled, and the size of those keys and values, not counting the last.
pub const SAMPLES: u64 = 50;
const SAMPLE_BYTES: usize = 1 << 20;
/// The rows that are read to find a key that is not in the sample yet.
const ROWS_PER_SAMPLE: u32 = 20;
/// More than a step of a compaction writes.
const STEP_BYTES: u64 = 4 << 20;
/// The tables that have etcd's rows.
const KEYS: &str = "key";
const ALARMS: &str = "alarm";

pub struct Load {
    /// The finalised machine, which shows how much fuel a request may need.
    pub trusted: Machine,
    /// Further prefixes for the generated workload.
    pub prefixes: Vec<String>,
    /// The recent commands from the log that the replay has run without a fault.
    pub recent: Vec<Bytes>,
}

struct Source {
    /// Each request, in the forms in which it is sent.
    requests: Vec<Vec<Bytes>>,
    sent: usize,
    is_recent: bool,
}

/// Sends each request of a load once.
pub(super) struct Round<'a> {
    machines: (&'a Machine, &'a Machine),
    sources: [Source; 3],
    queries: Vec<Bytes>,
    /// The entries that have run, and their digests.
    log: (Vec<Entry>, Vec<u128>),
    pub served: Requests,
}

impl<'a> Round<'a> {
    /// `stored` is the state before the trial.
    pub fn new(
        load: &'a Load,
        machine: &'a Machine,
        trial: &mut Trial,
        (stored, seed): (&Arc<View>, u64),
    ) -> Result<Self, Unproven> {
        let prefixes = load.prefixes.iter().map(String::as_str).chain(OUTER_PREFIXES);
        let prefixes = Vec::from_iter(prefixes.map(Keys));
        let mut random = StdRng::seed_from_u64(seed);
        let generated = prefixes.iter().cycle().take(COMMANDS_PER_PREFIX * prefixes.len());
        let generated =
            generated.map(|keys| workload::command(&mut random, *keys, trial.revision() as i64));
        let generated = generated.map(|it| vec![by_host(it)]).collect();
        let (mut rewrites, mut queries) = (Vec::new(), workload::queries(&prefixes));
        for KeyValue { key, value, .. } in sample(machine, stored)? {
            let put = by_host(PutRequest { key: key.clone(), value, ..Default::default() });
            rewrites.extend([put.clone()].into_iter().chain(recreating(&put)));
            queries.push(by_host(RangeRequest { key, ..Default::default() }));
        }
        // Only these have a user, whom a rule may require.
        let every = load.recent.len() / SAMPLES as usize + 1;
        rewrites.extend(load.recent.iter().step_by(every).flat_map(recreating));
        let rewrites = rewrites.into_iter().map(|it| vec![it]).collect();
        let recent = load.recent.iter().filter(|it| is_about_keys(it));
        let recent =
            recent.map(|it| [it.clone()].into_iter().chain(without_comparisons(it)).collect());
        let sources = [(generated, false), (rewrites, false), (recent.collect(), true)];
        let round = Self {
            machines: (machine, &load.trusted),
            sources: sources.map(|(requests, is_recent)| Source { requests, sent: 0, is_recent }),
            queries,
            log: Default::default(),
            served: Requests::default(),
        };
        // Under an alarm, no put would reach the new code.
        for command in disarming(trial.view())? {
            apply(trial, round.machines, command)?;
        }
        Ok(round)
    }

    /// Sends the requests that are due at `part` of `parts`. The queries run in the middle.
    pub fn send(&mut self, trial: &mut Trial, (part, parts): (u64, u64)) -> Result<(), Unproven> {
        for source in &mut self.sources {
            let all = source.requests.len();
            let due = if part >= parts { all } else { all * part as usize / parts as usize };
            for forms in &source.requests[source.sent..due] {
                let mut is_served = false;
                for command in forms {
                    let (entry, outcome) = apply(trial, self.machines, command.clone())?;
                    is_served |= outcome.response.is_ok();
                    self.log.0.push(entry);
                    self.log.1.push(outcome.digest);
                }
                let count = if source.is_recent {
                    &mut self.served.recent
                } else {
                    &mut self.served.generated
                };
                *count += u64::from(is_served);
            }
            source.sent = due;
        }
        if part == parts.div_ceil(2) {
            self.served.generated += self.read(trial)?;
        }
        Ok(())
    }

    /// Also checks that they have the same results in one instance.
    pub fn send_all(&mut self, trial: &mut Trial, progress: Progress<'_>) -> Result<(), Unproven> {
        const PARTS: u64 = 100;
        let before = Trial::new(trial.view(), self.machines.0);
        for part in 1..=PARTS {
            self.send(trial, (part, PARTS))?;
            if progress(part, PARTS).is_break() {
                return Err(Unproven::Cancelled);
            }
        }
        before.check_stateless(self.machines.0, (&self.log.0, &self.log.1), progress)
    }

    /// Compacts as much history as needs no copy on disk, and reads again. Returns the number of steps.
    pub fn compact(&self, trial: &mut Trial, progress: Progress<'_>) -> Result<u64, Unproven> {
        let machine = self.machines.0;
        let limit = step_limit(count_rows(
            &**trial.view(),
            machine.description().tables.iter().map(|it| it.id),
        )?);
        apply(trial, self.machines, by_host(compact(trial.revision() as i64)))?;
        let mut reader = machine.reader();
        for steps in 0..limit {
            let Some(Some(command)) = answered("`next-task`", reader.next_task(trial.view()))?
            else {
                return self.read(trial).and(Ok(steps));
            };
            apply(trial, self.machines, command)?;
            if trial.would_outgrow(STEP_BYTES) {
                return self.read(trial).and(Ok(steps + 1));
            }
            if progress(steps, steps).is_break() {
                return Err(Unproven::Cancelled);
            }
        }
        Err(Unproven::Failed(format!("a compaction has not ended after {limit} steps")))
    }

    /// Returns how many queries were served.
    fn read(&self, trial: &Trial) -> Result<u64, Unproven> {
        let (mut reader, mut served) = (self.machines.0.reader(), 0);
        for query in &self.queries {
            match reader.query(trial.view(), query) {
                Ok(_) => served += 1,
                failed => drop(answered(&readable::request(query), failed)?),
            }
        }
        answered("`figures`", reader.figures(trial.view()))?;
        Ok(served)
    }
}

fn apply(
    trial: &mut Trial,
    machines: (&Machine, &Machine),
    command: Bytes,
) -> Result<(Entry, Outcome), Unproven> {
    let entry = trial.entry(command);
    let (applied, regression) = trial.run_on_probation(machines, true, &entry)?;
    let outcome = trial.commit(applied)?.pop().ok_or(LocalFailure::Broken)?;
    if let Some(fault) = regression.map(|it| it.fault).or(outcome.fault.clone()) {
        let request = readable::request(&entry.command);
        return Err(Unproven::Failed(format!(
            "it fails on a request: {fault}; the request: {request}"
        )));
    }
    Ok((entry, outcome))
}

/// `None` for a rejection.
fn answered<T>(what: &str, result: Result<T, QueryError>) -> Result<Option<T>, Unproven> {
    match result {
        Ok(response) => Ok(Some(response)),
        Err(QueryError::Rejected(_)) => Ok(None),
        Err(QueryError::Failed(CallError::Local(failure))) => Err(failure.into()),
        Err(QueryError::Failed(CallError::Fault(fault))) => {
            Err(Unproven::Failed(format!("it fails on {what}: {fault}")))
        }
    }
}

fn by_host(request: impl IntoKind) -> Bytes {
    internal_request(request.into_kind())
}

/// An alarm, or a change of permissions, would only have the other requests rejected.
fn is_about_keys(command: &[u8]) -> bool {
    let Some(it) = etcd_request(command) else { return false };
    it.put.is_some()
        || it.txn.is_some()
        || it.delete_range.is_some()
        || it.lease_grant.is_some()
        || it.lease_revoke.is_some()
}

/// The live ones among the keys that were written at evenly spaced revisions.
fn sample(machine: &Machine, view: &Arc<View>) -> Result<Vec<KeyValue>, Unproven> {
    let Some(table) = view.table_named(KEYS) else { return Ok(Vec::new()) };
    let mut keys = BTreeSet::new();
    // Compactions leave gaps, which many of the revisions can share.
    let mut last_row = vec![u8::MAX];
    for part in (1..=SAMPLES).rev() {
        let revision = view.applied_state().revision.div_ceil(SAMPLES).saturating_mul(part);
        let end = revision.saturating_add(1).to_be_bytes().to_vec().min(last_row.clone());
        let mut rows = 0;
        view.scan(table, &[], &end, true, &mut |row_key, row| {
            (last_row, rows) = (row_key.to_vec(), rows + 1);
            // A deletion has no version.
            let is_new =
                KeyValue::decode(row).is_ok_and(|it| it.version > 0 && keys.insert(it.key));
            if is_new || rows == ROWS_PER_SAMPLE {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
    }
    let (view, mut reader) = (view.with_tables(&machine.description().tables), machine.reader());
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    while bytes < SAMPLE_BYTES
        && let Some(key) = keys.pop_first()
    {
        let get = by_host(RangeRequest { key, ..Default::default() });
        if let Some(response) = answered(&readable::request(&get), reader.query(&view, &get))? {
            bytes += response.body.len();
            let invalid =
                |error| Unproven::Failed(format!("its response to a read is invalid: {error}"));
            pairs.extend(pb::RangeResponse::decode(response.body).map_err(invalid)?.kvs);
        }
    }
    Ok(pairs)
}

/// The commands that end all alarms.
fn disarming(view: &View) -> Result<Vec<Bytes>, StorageError> {
    let mut commands = Vec::new();
    let Some(table) = view.table_named(ALARMS) else { return Ok(commands) };
    view.scan(table, &[], &[], false, &mut |key, _| {
        // `check` reports an invalid row.
        if let Ok(pb::AlarmMember { member_id, alarm }) = pb::AlarmMember::decode(key) {
            commands.push(by_host(pb::AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id,
                alarm,
            }));
        }
        ControlFlow::Continue(())
    })?;
    Ok(commands)
}
