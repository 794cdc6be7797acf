//! Admin requests for state machines: upload, download, prepare, activate, roll back and finalise.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_storage::{View, component_digest};
use proto::AlarmKind;
use proto::instar::log::host_command::Kind;
use proto::instar::{log as log_pb, v1 as pb};

use super::admin::{
    DEADLINE_EXCEEDED, FAILED_PRECONDITION, NOT_FOUND, POLL_INTERVAL, PREPARE_TIMEOUT, blocking,
    compile_error, digest_of, propose, reject, stored_component, unavailable, upload,
};
use super::shared::Shared;
use super::upgrade;
use crate::api::backend::{MachineRequest, RequestError};
use crate::apply::{self, Handle, MachineDigest};
use crate::node::kv_requests;
use crate::runtime::Fault;

/// Serves one request. Every response lists the resulting state.
pub async fn serve(
    shared: &Shared,
    handle: &Handle,
    request: MachineRequest,
) -> Result<pb::Machines, RequestError> {
    if matches!(request, MachineRequest::Put(_) | MachineRequest::Activate { .. }) {
        upgrade::check_upload(shared).await?;
    }
    match request {
        MachineRequest::List => handle.read_index().await?,
        MachineRequest::Put(component) => put(shared, handle, component).await?,
        MachineRequest::Prepare(digest) => {
            handle.read_index().await?;
            prepare(shared, digest_of(&digest)?).await?;
        }
        MachineRequest::Activate { digest, expected_active } => {
            let digest = Bytes::copy_from_slice(&digest_of(&digest)?);
            let expected_active = or_active(shared, handle, expected_active).await?;
            propose(handle, Kind::Activate(log_pb::Activate { digest, expected_active })).await?;
        }
        MachineRequest::Rollback { expected_active } => {
            let expected_active = or_active(shared, handle, expected_active).await?;
            propose(handle, Kind::Rollback(log_pb::Rollback { expected_active })).await?;
        }
        MachineRequest::Finalise { expected_active } => {
            let expected_active = or_active(shared, handle, expected_active).await?;
            propose(handle, Kind::Finalise(log_pb::Finalise { expected_active })).await?;
        }
    }
    let mut machines = list(shared)?;
    mark_unreachable(shared, &mut machines).await;
    Ok(machines)
}

/// Marks the active state machine as not ready on voters that are unreachable.
async fn mark_unreachable(shared: &Shared, machines: &mut pb::Machines) {
    let active = machines.components.iter_mut().find(|it| it.digest == machines.active);
    let Some(active) = active else { return };
    let probes = active.voters.iter().map(|voter| shared.node.raft.is_responding(voter.member_id));
    let probes = join_all(probes).await;
    for (voter, _) in active.voters.iter_mut().zip(probes).filter(|(_, responds)| !responds) {
        voter.ready = false;
        voter.refusal = "it does not answer".to_owned();
    }
}

async fn or_active(
    shared: &Shared,
    handle: &Handle,
    expected: Bytes,
) -> Result<Bytes, RequestError> {
    if expected.is_empty() {
        handle.read_index().await?;
        return Ok(Bytes::copy_from_slice(&shared.machines.active().digest()));
    }
    Ok(expected)
}

/// Validates and compiles the component locally before uploading it through the log. The active
/// state machine's component is uploaded first if it is missing, so that rollback is possible.
async fn put(shared: &Shared, handle: &Handle, component: Bytes) -> Result<(), RequestError> {
    let registry = shared.machines.clone();
    let checked = component.clone();
    blocking(move || registry.compile_untrusted(checked)).await?.map_err(compile_error)?;
    handle.read_index().await?;
    let active = shared.machines.active().digest();
    if let Some(component) = shared.machines.component(&active) {
        upload(shared, handle, active, &component, false).await?;
    }
    upload(shared, handle, component_digest(&component), &component, false).await
}

/// Returns a state machine's component. An empty digest means the active one.
pub async fn component(
    shared: &Shared,
    digest: &[u8],
) -> Result<(MachineDigest, Bytes), RequestError> {
    let digest = if digest.is_empty() {
        active_digest(shared, &apply::slots(&*shared.views.latest()).map_err(unavailable)?)
    } else {
        digest_of(digest)?
    };
    match shared.machines.component(&digest) {
        Some(bundled) => Ok((digest, bundled)),
        None => Ok((digest, stored_component(shared, digest, false).await?)),
    }
}

/// Before the first activation no slot is set, and the active component may not be in the state.
fn active_digest(shared: &Shared, slots: &log_pb::Slots) -> MachineDigest {
    let stored = MachineDigest::try_from(&slots.active[..]);
    stored.unwrap_or_else(|_| shared.machines.active().digest())
}

/// Waits until every voter has reported that it is ready.
async fn prepare(shared: &Shared, digest: MachineDigest) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let machines = list(shared)?;
        let component = machines.components.iter().find(|it| it.digest == digest.as_slice());
        let Some(component) = component.filter(|it| it.received_bytes == it.size_bytes) else {
            let name = instar_storage::host_table::digest_name(&digest);
            return Err(reject(
                NOT_FOUND,
                format!("{name} is missing or not fully uploaded: put it first"),
            ));
        };
        check_successor(shared, &digest)?;
        if let Some(voter) = component.voters.iter().find(|voter| !voter.refusal.is_empty()) {
            let id = voter.member_id;
            let reason = &voter.refusal;
            let message = format!("member {id:x} cannot run this machine: {reason}");
            return Err(reject(FAILED_PRECONDITION, message));
        }
        let Some(late) = component.voters.iter().find(|voter| !voter.ready) else { return Ok(()) };
        if tokio::time::Instant::now() >= deadline {
            let message = format!(
                "member {:x} has not compiled the machine in time: check that it is running, and \
                 prepare again",
                late.member_id
            );
            return Err(reject(DEADLINE_EXCEEDED, message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Rejects early a state machine that activation would reject.
pub(super) fn check_successor(shared: &Shared, digest: &MachineDigest) -> Result<(), RequestError> {
    let view = shared.views.latest();
    let slots = apply::slots(&*view).map_err(unavailable)?;
    let readiness = apply::readiness(&*view, digest).map_err(unavailable)?;
    let active = shared.machines.active();
    let mut ready = readiness.values().filter(|ready| ready.refusal.is_empty());
    if digest == &active.digest() {
        return Ok(());
    }
    let checked =
        ready.try_for_each(|ready| apply::check_successor(&slots, active.description(), ready));
    checked.map_err(|reason| {
        reject(FAILED_PRECONDITION, format!("this machine cannot take over: {reason}"))
    })
}

fn list(shared: &Shared) -> Result<pb::Machines, RequestError> {
    let view = shared.views.latest();
    let slots = apply::slots(&*view).map_err(unavailable)?;
    let active = active_digest(shared, &slots);
    let mut blobs = apply::blobs(&*view).map_err(unavailable)?;
    blobs.entry(active).or_insert_with(|| {
        let size_bytes = shared.machines.component(&active).map_or(0, |it| it.len() as u64);
        log_pb::Blob { size_bytes, received_bytes: size_bytes, ..Default::default() }
    });
    let members = shared.node.raft.members();
    let voters: Vec<u64> = members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect();
    let mut components = Vec::new();
    for (digest, blob) in blobs.into_iter().filter(|(_, blob)| !blob.for_module) {
        let readiness = if digest == active {
            active_readiness(shared, &view, &voters)
        } else {
            apply::readiness(&*view, &digest).map_err(unavailable)?
        };
        let is_current = |ready: &log_pb::Ready| {
            digest == active || apply::check_dry_runs(&slots, ready).is_ok()
        };
        components.push(listing(&digest, &blob, &readiness, &voters, is_current));
    }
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
    })
}

/// The listing of one component, with each voter's readiness. `is_current` says whether a report is
/// valid for the current schema.
fn listing(
    digest: &MachineDigest,
    blob: &log_pb::Blob,
    readiness: &BTreeMap<u64, log_pb::Ready>,
    voters: &[u64],
    is_current: impl Fn(&log_pb::Ready) -> bool,
) -> pb::Component {
    let described = readiness.values().find(|ready| ready.refusal.is_empty()).cloned();
    let described = described.unwrap_or_default();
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
        pb::Readiness { member_id: *id, ready, refusal, rehearsal }
    };
    pb::Component {
        digest: Bytes::copy_from_slice(digest),
        name: described.name,
        version: described.version,
        schema_version: described.schema_version,
        size_bytes: blob.size_bytes,
        received_bytes: blob.received_bytes,
        voters: voters.iter().map(voter).collect(),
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
            alarms.iter().any(|it| it.member_id == member_id && it.kind != AlarmKind::NoSpace);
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
