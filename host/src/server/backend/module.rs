//! What is asked of modules: bringing one into the state, activating it where all can run it, disabling, removing, and
//! calls.

use bytes::Bytes;
use instar_storage::component_digest;
use proto::instar::log::host_command::Kind;
use proto::instar::{log as log_pb, v1 as pb};

use super::Shared;
use super::machine::{
    DEADLINE_EXCEEDED, FAILED_PRECONDITION, INTERNAL, INVALID_ARGUMENT, LOOK_INTERVAL, NOT_FOUND,
    PREPARE_TIMEOUT, broken, digest_of, propose, refuse, send, upgrade,
};
use crate::api::{ModuleRequest, RequestError};
use crate::apply::{self, Handle};
use crate::raft::MemberRecord;
use crate::runtime::{Fault, OUT_OF_FUEL, Rejection};

/// Serves one request. All are answered with how it stands afterwards.
pub async fn serve(
    shared: &Shared,
    shard: &Handle,
    request: ModuleRequest,
) -> Result<pb::Modules, RequestError> {
    shard.read_index().await?;
    if matches!(request, ModuleRequest::Put { .. } | ModuleRequest::Activate { .. }) {
        upgrade::check_upload(shared).await?;
    }
    match request {
        ModuleRequest::List => {}
        ModuleRequest::Put { component, grants } => {
            let digest = put(shared, shard, component).await?;
            if !grants.is_empty() {
                let grant = log_pb::GrantModule { digest, prefixes: grants };
                propose(shard, Kind::GrantModule(grant)).await?;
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
                true => on_record(shared, &name, &digest)?,
                false => grants,
            };
            let activate =
                log_pb::ActivateModule { name, digest, prefixes, failure_policy: policy.into() };
            propose(shard, Kind::ActivateModule(activate)).await?;
        }
        ModuleRequest::Disable { name } => {
            propose(shard, Kind::DisableModule(log_pb::DisableModule { name })).await?;
        }
        ModuleRequest::Remove { name } => {
            // One that was put just now has to be known by its name.
            named(shared).await?;
            propose(shard, Kind::RemoveModule(log_pb::RemoveModule { name: name.clone() })).await?;
            removed(shared, &name).await?;
        }
    }
    list(shared)
}

/// Refuses a failure policy that the cluster's environment would not apply.
fn check_policy(shared: &Shared, policy: pb::FailurePolicy) -> Result<(), RequestError> {
    let is_new = matches!(policy, pb::FailurePolicy::Reject | pb::FailurePolicy::Ignore);
    if is_new && !upgrade::environment(shared)?.has_failure_policies() {
        let message = "the failure policies `reject` and `ignore` need a finalised upgrade: run `instarctl upgrade finalise`";
        return Err(refuse(FAILED_PRECONDITION, message));
    }
    Ok(())
}

/// Runs a procedure.
pub async fn call(
    shared: &Shared,
    shard: &Handle,
    call: pb::CallModuleRequest,
) -> Result<pb::CallModuleResponse, RequestError> {
    let pb::CallModuleRequest { name, procedure, argument } = call;
    let call = log_pb::CallModule { name: name.clone(), procedure, argument };
    let outcome = shard.propose_for_host(Kind::CallModule(call)).await?;
    let result = outcome.response.map_err(|refusal| advised(shared, &name, refusal))?;
    Ok(pb::CallModuleResponse { result, revision: outcome.revision as i64 })
}

/// Adds to a refusal what there is to do about a module that does not serve, or computes too long. The log's own answer says
/// nothing of it: that is in the state's digest, so members of all versions have to say the same.
fn advised(shared: &Shared, name: &str, mut refusal: Rejection) -> RequestError {
    let slots = apply::module_slots(&*shared.views.latest()).unwrap_or_default();
    let is_put = |modules: pb::Modules| modules.components.iter().any(|it| it.name == name);
    if refusal.code == NOT_FOUND
        && slots.iter().all(|slot| slot.name != name)
        && list(shared).is_ok_and(is_put)
    {
        let advice =
            format!("; this one was put, and `instarctl module activate {name}` lets it serve");
        refusal.message.push_str(&advice);
    }
    if refusal.code == INTERNAL && refusal.message.ends_with(OUT_OF_FUEL) {
        refusal.message.push_str(
            "; to read and write JSON is computing, too: take less at a time, or answer in parts",
        );
    }
    let is_refused = |slot: &&log_pb::ModuleSlot| slot.name == name && !slot.enabled;
    match slots.iter().find(is_refused).filter(|_| refusal.code == FAILED_PRECONDITION) {
        Some(slot) if slot.removing => refusal.message.push_str("; it is being removed"),
        Some(_) => {
            let advice = format!("; `instarctl module activate {name}` lets it serve again");
            refusal.message.push_str(&advice);
        }
        None => {}
    }
    RequestError::Rejected(refusal)
}

/// Waits until a name is free, if it is that of a module that is being removed.
async fn removed(shared: &Shared, name: &str) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let slots = apply::module_slots(&*shared.views.latest()).map_err(broken)?;
        if !slots.iter().any(|slot| slot.removing && slot.name == name) {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            let message = format!(
                "the module {name:?} is still being removed: it has many rows, and goes on by itself; \
                 `instarctl module list` shows it until it is gone"
            );
            return Err(refuse(DEADLINE_EXCEEDED, message));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// What a module is to be granted where nothing is said: what its component was put with, or else what it has.
fn on_record(shared: &Shared, name: &str, digest: &Bytes) -> Result<Vec<Bytes>, RequestError> {
    let view = shared.views.latest();
    let mut blobs = apply::blobs(&*view).map_err(broken)?;
    let put_with = blobs.remove(&digest_of(digest)?).map(|blob| blob.prefixes);
    if let Some(prefixes) = put_with.filter(|prefixes| !prefixes.is_empty()) {
        return Ok(prefixes);
    }
    let slots = apply::module_slots(&*view).map_err(broken)?;
    let slot = slots.into_iter().find(|slot| slot.name == name);
    Ok(slot.map(|slot| slot.prefixes).unwrap_or_default())
}

/// Checks and compiles the component here before any of it goes to the log. Gives its digest.
async fn put(shared: &Shared, shard: &Handle, component: Bytes) -> Result<Bytes, RequestError> {
    let machines = shared.machines.clone();
    let compiled = component.clone();
    let compiling = tokio::task::spawn_blocking(move || machines.try_out_module(compiled));
    let module = match compiling.await {
        Ok(Ok(module)) => module,
        Ok(Err(error)) => return Err(refuse(INVALID_ARGUMENT, error)),
        Err(_) => return Err(RequestError::Stopped),
    };
    shard.read_index().await?;
    // It would go with those that are there.
    removed(shared, &module.description().name).await?;
    let digest = component_digest(&component);
    send(shared, shard, digest, &component, true).await?;
    Ok(Bytes::copy_from_slice(&digest))
}

/// The component of a name that came last.
async fn newest(shared: &Shared, name: &str) -> Result<Bytes, RequestError> {
    let found = named(shared).await?.into_iter().rfind(|it| it.name == name);
    let message = format!("there is no component of a module {name:?}: put one");
    found.map(|it| it.digest).ok_or_else(|| refuse(NOT_FOUND, message))
}

/// The components, once somebody has looked at all that are whole: before that they have no names.
async fn named(shared: &Shared) -> Result<Vec<pb::ModuleComponent>, RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let components = list(shared)?.components;
        let is_unknown = |it: &pb::ModuleComponent| {
            it.received_bytes == it.size_bytes && it.name.is_empty() && it.refusal.is_empty()
        };
        if !components.iter().any(is_unknown) || tokio::time::Instant::now() >= deadline {
            return Ok(components);
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Waits until every voter has said that it can run it.
async fn prepare(shared: &Shared, digest: &Bytes) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let modules = list(shared)?;
        let component = modules.components.iter().find(|it| it.digest == *digest);
        let Some(component) = component.filter(|it| it.received_bytes == it.size_bytes) else {
            let name = instar_storage::host_table::digest_name(digest);
            let message = format!("the module {name} is not there, or not whole: put it first");
            return Err(refuse(NOT_FOUND, message));
        };
        if !component.refusal.is_empty() {
            return Err(refuse(FAILED_PRECONDITION, &component.refusal));
        }
        if component.ready_voters == component.voters {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            let message = match late_voter(shared, digest)? {
                Some(id) => format!(
                    "member {id:x} has not compiled the module in time: see whether it runs"
                ),
                None => "not all voters have compiled the module in time".to_owned(),
            };
            return Err(refuse(DEADLINE_EXCEEDED, format!("{message}, and activate it again")));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// A voter that has not yet said whether it can run a module.
fn late_voter(shared: &Shared, digest: &Bytes) -> Result<Option<u64>, RequestError> {
    let readiness =
        apply::readiness(&*shared.views.latest(), &digest_of(digest)?).map_err(broken)?;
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
    let slots = apply::module_slots(&*view).map_err(broken)?;
    let mut components = Vec::new();
    let mut blobs: Vec<_> = apply::blobs(&*view).map_err(broken)?.into_iter().collect();
    blobs.sort_by_key(|(_, blob)| blob.number);
    for (digest, blob) in blobs.into_iter().filter(|(_, blob)| blob.for_module) {
        let readiness = apply::readiness(&*view, &digest).map_err(broken)?;
        let members = shared.node.raft.members();
        let voters: Vec<u64> =
            members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let told = || voters.iter().filter_map(|id| readiness.get(id));
        let ready: Vec<_> = told().filter(|ready| ready.refusal.is_empty()).collect();
        let refused = told().find(|ready| !ready.refusal.is_empty());
        components.push(pb::ModuleComponent {
            digest: Bytes::copy_from_slice(&digest),
            name: ready.first().map(|ready| ready.name.clone()).unwrap_or_default(),
            version: ready.first().map(|ready| ready.version.clone()).unwrap_or_default(),
            size_bytes: blob.size_bytes,
            received_bytes: blob.received_bytes,
            ready_voters: ready.len() as u32,
            voters: voters.len() as u32,
            refusal: refused
                .map(|it| {
                    format!("member {:x} cannot run this module: {}", it.member_id, it.refusal)
                })
                .unwrap_or_default(),
        });
    }
    Ok(pb::Modules { modules: slots.into_iter().map(status).collect(), components })
}
