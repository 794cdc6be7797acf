//! The listing of state machines, which every request of the Machine service returns.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_apply::MachineDigest;
use instar_apply::machine::readable;
use instar_config::machine_library;
use instar_metrics::MachineStatus;
use instar_node::kv_requests;
use instar_runtime::{CallError, Entry, Fault, LocalFailure, Machine, QueryError};
use instar_storage::{Overlay, View};
use proto::instar::v1::rolled_back::Cause;
use proto::instar::{log as log_pb, v1 as pb};

use super::shared::Shared;
use super::support::{blocking, unavailable};
use crate::error::RequestError;

/// Like [`list`], and finds out what the state does not record.
pub(crate) async fn list_with_probes(shared: &Shared) -> Result<pb::Machines, RequestError> {
    let mut machines = list(shared)?;
    mark_unavailable(shared, &mut machines).await;
    let (machine, view) = (shared.machines.active(), shared.views.latest());
    let failure = blocking(move || maintenance_failure(&machine, &view)).await?;
    machines.maintenance_failure = failure.map_err(unavailable)?.unwrap_or_default();
    Ok(machines)
}

/// Marks the active state machine as not ready on voters that receive no entries. The log alone cannot show
/// that.
async fn mark_unavailable(shared: &Shared, machines: &mut pb::Machines) {
    let active = machines.components.iter_mut().find(|it| it.digest == machines.active);
    let Some(active) = active else { return };
    let raft = &shared.node.raft;
    let probe = async |voter: &mut pb::Readiness| {
        let id = voter.member_id;
        let (responds, state) = tokio::join!(raft.is_responding(id), raft.serving_state(id));
        if !responds {
            voter.ready = false;
            voter.refusal = "it does not answer".to_owned();
        } else if !state.stores_entries() {
            voter.ready = false;
            voter.refusal = format!("it does not serve ({})", state.label());
        }
    };
    join_all(active.voters.iter_mut().map(probe)).await;
}

/// Tries the step that the leader would propose next. Any member finds the same.
fn maintenance_failure(
    machine: &Machine,
    view: &Arc<View>,
) -> Result<Option<String>, LocalFailure> {
    let state = view.applied_state();
    // A switch is in progress.
    if state.machine != machine.digest() {
        return Ok(None);
    }
    let command = match machine.reader().next_task(view) {
        Ok(Some(command)) => command,
        Ok(None) => return Ok(None),
        Err(QueryError::Failed(CallError::Local(failure))) => return Err(failure),
        Err(error) => return Ok(Some(format!("`next-task`: {error}"))),
    };
    let step = Entry { index: state.applied_index() + 1, time_ms: state.time_ms, command };
    let steps = slice::from_ref(&step);
    let applied = machine.apply_on_probation(Overlay::new(view.clone()), state.revision, steps, 0);
    let fault = applied.map_err(|error| error.failure)?.outcomes.pop().and_then(|it| it.fault);
    Ok(fault.map(|fault| format!("{}: {fault}", readable::request(&step.command))))
}

/// The part of the listing that alerts need.
pub(crate) fn status(slots: &log_pb::Slots) -> MachineStatus {
    MachineStatus {
        is_on_probation: slots.on_probation,
        was_rolled_back: slots.rolled_back.as_ref().is_some_and(|it| it.cause() != Cause::Operator),
        has_stopped_migration: slots.migration.as_ref().is_some_and(|it| !it.failure.is_empty()),
    }
}

/// Before the first activation no slot is set, and the active component may not be in the state.
pub(crate) fn active_digest(shared: &Shared, slots: &log_pb::Slots) -> MachineDigest {
    let stored = MachineDigest::try_from(&slots.active[..]);
    stored.unwrap_or_else(|_| shared.machines.active().digest())
}

pub(crate) fn list(shared: &Shared) -> Result<pb::Machines, RequestError> {
    let view = shared.views.latest();
    let slots = instar_apply::slots(&*view).map_err(unavailable)?;
    let active = active_digest(shared, &slots);
    let mut blobs = instar_apply::blobs(&*view).map_err(unavailable)?;
    blobs.entry(active).or_insert_with(|| {
        let size_bytes = shared.machines.component(&active).map_or(0, |it| it.len() as u64);
        log_pb::Blob { size_bytes, received_bytes: size_bytes, ..Default::default() }
    });
    let members = shared.node.raft.members();
    let voters: Vec<u64> = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
    let mut components = Vec::new();
    for (digest, blob) in blobs.into_iter().filter(|(_, blob)| !blob.for_module) {
        let mut reports = instar_apply::readiness(&*view, &digest).map_err(unavailable)?;
        let described = reports.values().find(|ready| !ready.name.is_empty()).cloned();
        // A report on an earlier upload is about to be replaced.
        reports.retain(|_, ready| ready.dry_run.as_ref().is_none_or(|it| it.upload == blob.number));
        components.push(if digest == active {
            let mut running = active_readiness(shared, &view, &voters);
            for (id, ready) in running.iter_mut().filter(|_| slots.on_probation) {
                ready.dry_run = reports.remove(id).and_then(|report| report.dry_run);
            }
            listing(&digest, &blob, running.values().next(), &running, &voters, |_| true)
        } else {
            let machine = shared.machines.active();
            let obstacle = described
                .as_ref()
                .map(|it| instar_apply::check_successor(&slots, machine.description(), it));
            let is_current = |ready: &_| instar_apply::check_dry_runs(&slots, ready).is_ok();
            pb::Component {
                obstacle: obstacle
                    .and_then(Result::err)
                    .map(|it| it.to_string())
                    .unwrap_or_default(),
                ..listing(&digest, &blob, described.as_ref(), &reports, &voters, is_current)
            }
        });
    }
    components.iter_mut().for_each(|component| add_library(shared, component));
    Ok(pb::Machines {
        active: Bytes::copy_from_slice(&active),
        previous: slots.previous,
        on_probation: slots.on_probation,
        components,
        schema_version: slots.schema_version,
        migration: slots.migration.map(|migration| pb::Migration {
            from_schema: migration.from_schema,
            steps: migration.steps,
            cursor: migration.cursor,
            failure: Fault::explain(&migration.failure).to_owned(),
        }),
        rolled_back: slots
            .rolled_back
            .map(|it| pb::RolledBack { fault: Fault::explain(&it.fault).to_owned(), ..it }),
        maintenance_failure: String::new(),
        request_failure: shared.machines.active().recent_fault().unwrap_or_default(),
    })
}

fn add_library(shared: &Shared, component: &mut pb::Component) {
    if let Ok(digest) = MachineDigest::try_from(&component.digest[..])
        && let Some(machine) = shared.machines.compiled(&digest)
        && let Some(library) = machine.library()
    {
        component.library = library.to_owned();
        component.outdated_library = machine_library::outdated(library).unwrap_or_default();
    }
}

/// The listing of one component, with each voter's readiness. `is_current` says whether a report is
/// valid for the current schema.
fn listing(
    digest: &MachineDigest,
    blob: &log_pb::Blob,
    described: Option<&log_pb::Ready>,
    readiness: &BTreeMap<u64, log_pb::Ready>,
    voters: &[u64],
    is_current: impl Fn(&log_pb::Ready) -> bool,
) -> pb::Component {
    let described = described.cloned().unwrap_or_default();
    let voter = |id: &u64| {
        let report = readiness.get(id);
        let refusal = report.map(|ready| ready.refusal.clone()).unwrap_or_default();
        let ready = report.is_some_and(&is_current) && refusal.is_empty();
        let rehearsal = report.and_then(|ready| ready.rehearsal).map(|it| pb::Rehearsal {
            steps: it.steps,
            took_us: it.took_us,
            longest_us: it.longest_us,
            is_whole: it.is_whole,
            index: it.index,
            written: it.written,
            entries: it.entries,
        });
        let dry_run = report.and_then(|ready| ready.dry_run.clone());
        pb::Readiness { member_id: *id, ready, refusal, rehearsal, dry_run }
    };
    pb::Component {
        digest: Bytes::copy_from_slice(digest),
        name: described.name,
        version: described.version,
        schema_version: described.schema_version,
        size_bytes: blob.size_bytes,
        received_bytes: blob.received_bytes,
        voters: voters.iter().map(voter).collect(),
        ..pb::Component::default()
    }
}

/// The readiness of each voter for the active state machine. A voter that applies entries runs it;
/// one that cannot has raised an alarm.
fn active_readiness(
    shared: &Shared,
    view: &Arc<View>,
    voters: &[u64],
) -> BTreeMap<u64, log_pb::Ready> {
    // List the state machine even if it fails this query: that is when it needs replacing.
    let reply = shared.machines.reader().query(view, &kv_requests::list_alarms());
    let alarms = reply.map(|reply| kv_requests::alarms(&reply.body)).unwrap_or_default();
    let machine = shared.machines.active();
    let description = machine.description();
    let ready = |member_id: u64| {
        let is_out_of_service =
            alarms.iter().any(|it| it.member_id == member_id && it.kind.stops_member());
        let refusal =
            if is_out_of_service { "it is out of service, and its status says why" } else { "" };
        log_pb::Ready {
            member_id,
            refusal: refusal.to_owned(),
            name: description.name.clone(),
            version: description.version.clone(),
            schema_version: description.schema_version,
            ..log_pb::Ready::default()
        }
    };
    voters.iter().map(|id| (*id, ready(*id))).collect()
}
