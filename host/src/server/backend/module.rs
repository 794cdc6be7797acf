//! Requests for modules: upload, activate, disable, remove and call.

use bytes::Bytes;
use instar_storage::component_digest;
use proto::instar::log::host_command::Kind;
use proto::instar::{log as log_pb, v1 as pb};

use super::admin::{
    DEADLINE_EXCEEDED, FAILED_PRECONDITION, INTERNAL, INVALID_ARGUMENT, NOT_FOUND, POLL_INTERVAL,
    PREPARE_TIMEOUT, digest_of, propose, reject, unavailable, upload,
};
use super::shared::Shared;
use super::upgrade;
use crate::api::{ModuleRequest, RequestError};
use crate::apply::{self, Handle};
use crate::raft::MemberRecord;
use crate::runtime::{Fault, OUT_OF_FUEL, Rejection};

/// Serves one request. Every response lists the resulting state.
pub async fn serve(
    shared: &Shared,
    handle: &Handle,
    request: ModuleRequest,
) -> Result<pb::Modules, RequestError> {
    handle.read_index().await?;
    if matches!(request, ModuleRequest::Put { .. } | ModuleRequest::Activate { .. }) {
        upgrade::check_upload(shared).await?;
    }
    match request {
        ModuleRequest::List => {}
        ModuleRequest::Put { component, grants } => {
            let digest = put(shared, handle, component).await?;
            if !grants.is_empty() {
                let grant = log_pb::GrantModule { digest, prefixes: grants };
                propose(handle, Kind::GrantModule(grant)).await?;
            }
        }
        ModuleRequest::Activate { name, digest, grants, policy } => {
            check_policy(shared, policy)?;
            let digest = match digest.is_empty() {
                true => newest(shared, &name).await?,
                false => digest,
            };
            prepare(shared, &digest).await?;
            let prefixes = match grants.is_empty() {
                true => default_grants(shared, &name, &digest)?,
                false => grants,
            };
            let activate =
                log_pb::ActivateModule { name, digest, prefixes, failure_policy: policy.into() };
            propose(handle, Kind::ActivateModule(activate)).await?;
        }
        ModuleRequest::Disable { name } => {
            propose(handle, Kind::DisableModule(log_pb::DisableModule { name })).await?;
        }
        ModuleRequest::Remove { name } => {
            // Wait until a component that was just uploaded has a name.
            wait_named(shared).await?;
            propose(handle, Kind::RemoveModule(log_pb::RemoveModule { name: name.clone() }))
                .await?;
            wait_removed(shared, &name).await?;
        }
    }
    list(shared)
}

/// Rejects a failure policy that the cluster's environment does not support.
fn check_policy(shared: &Shared, policy: pb::FailurePolicy) -> Result<(), RequestError> {
    let is_new = matches!(policy, pb::FailurePolicy::Reject | pb::FailurePolicy::Ignore);
    if is_new && !upgrade::environment(shared)?.has_failure_policies() {
        let message = "the failure policies `reject` and `ignore` need a finalised upgrade: run `instarctl upgrade finalise`";
        return Err(reject(FAILED_PRECONDITION, message));
    }
    Ok(())
}

/// Calls a procedure.
pub async fn call(
    shared: &Shared,
    handle: &Handle,
    call: pb::CallModuleRequest,
) -> Result<pb::CallModuleResponse, RequestError> {
    let pb::CallModuleRequest { name, procedure, argument } = call;
    let call = log_pb::CallModule { name: name.clone(), procedure, argument };
    let outcome = handle.propose_for_host(Kind::CallModule(call)).await?;
    let result = outcome.response.map_err(|rejection| with_advice(shared, &name, rejection))?;
    Ok(pb::CallModuleResponse { result, revision: outcome.revision as i64 })
}

/// Appends advice to the rejection for a module that is inactive or ran out of fuel. The advice is
/// not part of the applied result, because that is hashed into the state digest and must be
/// identical across releases.
fn with_advice(shared: &Shared, name: &str, mut rejection: Rejection) -> RequestError {
    let slots = apply::module_slots(&*shared.views.latest()).unwrap_or_default();
    let is_put = |modules: pb::Modules| modules.components.iter().any(|it| it.name == name);
    if rejection.code == NOT_FOUND
        && slots.iter().all(|slot| slot.name != name)
        && list(shared).is_ok_and(is_put)
    {
        let advice =
            format!("; it is uploaded but not active: run `instarctl module activate {name}`");
        rejection.message.push_str(&advice);
    }
    if rejection.code == INTERNAL && rejection.message.ends_with(OUT_OF_FUEL) {
        rejection.message.push_str(
            "; parsing and writing JSON uses fuel too: process less per call, or return the \
             result in parts",
        );
    }
    let is_rejected = |slot: &&log_pb::ModuleSlot| slot.name == name && !slot.enabled;
    match slots.iter().find(is_rejected).filter(|_| rejection.code == FAILED_PRECONDITION) {
        Some(slot) if slot.removing => rejection.message.push_str("; it is being removed"),
        Some(_) => {
            let advice = format!("; run `instarctl module activate {name}` to enable it again");
            rejection.message.push_str(&advice);
        }
        None => {}
    }
    RequestError::Rejected(rejection)
}

/// If the module is being removed, waits until its name is free.
async fn wait_removed(shared: &Shared, name: &str) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let slots = apply::module_slots(&*shared.views.latest()).map_err(unavailable)?;
        if !slots.iter().any(|slot| slot.removing && slot.name == name) {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            let message = format!(
                "the module {name:?} is still being removed: it has many rows, and removal \
                 continues in the background; `instarctl module list` shows it until it is gone"
            );
            return Err(reject(DEADLINE_EXCEEDED, message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The default grants for an activation: those uploaded with the component, or else the module's
/// current ones.
fn default_grants(shared: &Shared, name: &str, digest: &Bytes) -> Result<Vec<Bytes>, RequestError> {
    let view = shared.views.latest();
    let mut blobs = apply::blobs(&*view).map_err(unavailable)?;
    let put_with = blobs.remove(&digest_of(digest)?).map(|blob| blob.prefixes);
    if let Some(prefixes) = put_with.filter(|prefixes| !prefixes.is_empty()) {
        return Ok(prefixes);
    }
    let slots = apply::module_slots(&*view).map_err(unavailable)?;
    let slot = slots.into_iter().find(|slot| slot.name == name);
    Ok(slot.map(|slot| slot.prefixes).unwrap_or_default())
}

/// Validates and compiles the component locally, uploads it through the log, and returns its
/// digest.
async fn put(shared: &Shared, handle: &Handle, component: Bytes) -> Result<Bytes, RequestError> {
    let machines = shared.machines.clone();
    let compiled = component.clone();
    let compiling =
        tokio::task::spawn_blocking(move || machines.compile_untrusted_module(compiled));
    let module = match compiling.await {
        Ok(Ok(module)) => module,
        Ok(Err(error)) => return Err(reject(INVALID_ARGUMENT, error)),
        Err(_) => return Err(RequestError::Stopped),
    };
    handle.read_index().await?;
    // A removal in progress would delete the new component too.
    wait_removed(shared, &module.description().name).await?;
    let digest = component_digest(&component);
    upload(shared, handle, digest, &component, true).await?;
    Ok(Bytes::copy_from_slice(&digest))
}

/// The most recently uploaded component with this name.
async fn newest(shared: &Shared, name: &str) -> Result<Bytes, RequestError> {
    let found = wait_named(shared).await?.into_iter().rfind(|it| it.name == name);
    let message = format!("no component has been uploaded for module {name:?}: put one first");
    found.map(|it| it.digest).ok_or_else(|| reject(NOT_FOUND, message))
}

/// Lists the components once all fully uploaded ones have been compiled by a voter. Before that,
/// they have no names.
async fn wait_named(shared: &Shared) -> Result<Vec<pb::ModuleComponent>, RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let components = list(shared)?.components;
        let is_unknown = |it: &pb::ModuleComponent| {
            it.received_bytes == it.size_bytes && it.name.is_empty() && it.refusal.is_empty()
        };
        if !components.iter().any(is_unknown) || tokio::time::Instant::now() >= deadline {
            return Ok(components);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every voter has reported that it can run the module.
async fn prepare(shared: &Shared, digest: &Bytes) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let modules = list(shared)?;
        let component = modules.components.iter().find(|it| it.digest == *digest);
        let Some(component) = component.filter(|it| it.received_bytes == it.size_bytes) else {
            let name = instar_storage::host_table::digest_name(digest);
            let message =
                format!("the module {name} is missing or not fully uploaded: put it first");
            return Err(reject(NOT_FOUND, message));
        };
        if !component.refusal.is_empty() {
            return Err(reject(FAILED_PRECONDITION, &component.refusal));
        }
        if component.ready_voters == component.voters {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            let message = match late_voter(shared, digest)? {
                Some(id) => format!(
                    "member {id:x} has not compiled the module in time: check that it is running"
                ),
                None => "not all voters have compiled the module in time".to_owned(),
            };
            return Err(reject(DEADLINE_EXCEEDED, format!("{message}, and activate it again")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A voter that has not yet reported whether it can run the module.
fn late_voter(shared: &Shared, digest: &Bytes) -> Result<Option<u64>, RequestError> {
    let readiness =
        apply::readiness(&*shared.views.latest(), &digest_of(digest)?).map_err(unavailable)?;
    let members = shared.node.raft.members();
    let is_late = |it: &&MemberRecord| !it.is_learner && !readiness.contains_key(&it.id);
    Ok(members.iter().find(is_late).map(|member| member.id))
}

fn list(shared: &Shared) -> Result<pb::Modules, RequestError> {
    let view = shared.views.latest();
    let status = |slot: log_pb::ModuleSlot| pb::ModuleStatus {
        disabled_by_failures: apply::is_disabled_by_failures(&slot),
        failure_policy: slot.failure_policy,
        name: slot.name,
        digest: slot.digest,
        grants: slot.prefixes,
        enabled: slot.enabled,
        failures: slot.failures,
        last_failure: Fault::explain(&slot.last_failure).to_owned(),
        removing: slot.removing,
    };
    let slots = apply::module_slots(&*view).map_err(unavailable)?;
    let mut components = Vec::new();
    let mut blobs: Vec<_> = apply::blobs(&*view).map_err(unavailable)?.into_iter().collect();
    blobs.sort_by_key(|(_, blob)| blob.number);
    for (digest, blob) in blobs.into_iter().filter(|(_, blob)| blob.for_module) {
        let readiness = apply::readiness(&*view, &digest).map_err(unavailable)?;
        let members = shared.node.raft.members();
        let voters: Vec<u64> =
            members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let reports = || voters.iter().filter_map(|id| readiness.get(id));
        let ready: Vec<_> = reports().filter(|ready| ready.refusal.is_empty()).collect();
        let rejected = reports().find(|ready| !ready.refusal.is_empty());
        components.push(pb::ModuleComponent {
            digest: Bytes::copy_from_slice(&digest),
            name: ready.first().map(|ready| ready.name.clone()).unwrap_or_default(),
            version: ready.first().map(|ready| ready.version.clone()).unwrap_or_default(),
            size_bytes: blob.size_bytes,
            received_bytes: blob.received_bytes,
            ready_voters: ready.len() as u32,
            voters: voters.len() as u32,
            refusal: rejected
                .map(|it| {
                    format!("member {:x} cannot run this module: {}", it.member_id, it.refusal)
                })
                .unwrap_or_default(),
        });
    }
    Ok(pb::Modules { modules: slots.into_iter().map(status).collect(), components })
}
