//! Admin requests for modules: upload, download, activate, configure, roll back, disable, remove, and
//! read their rows.
//!
//! The caller has awaited a read index, so this member's state has every earlier change.

use bytes::Bytes;
use instar_apply::{Checked, Handle, HookState, MachineDigest, NewSettings};
use instar_config::logging::shell_word;
use instar_node::upload::Upload;
use instar_raft::MemberRecord;
use instar_runtime::{Fault, Module};
use instar_storage::component_digest;
use instar_storage::host_table::digest_name;
use proto::instar::log::host_command::Kind;
use proto::instar::{log as log_pb, v1 as pb};

use super::shared::Shared;
use super::support::{
    DEADLINE_EXCEEDED, FAILED_PRECONDITION, INVALID_ARGUMENT, NOT_FOUND, POLL_INTERVAL,
    PREPARE_TIMEOUT, blocking, compile_error, digest_of, propose, reject, stored_component,
    unavailable, upload,
};
use super::{Admin, module_usage, upgrade};
use crate::error::RequestError;

pub async fn put(
    Admin { shared, handle }: Admin<'_>,
    request: pb::PutModuleRequest,
) -> Result<pb::PutModuleResponse, RequestError> {
    if !instar_library::is_standard(&request.data) {
        upgrade::check_upload(shared).await?;
    }
    let digest = store(shared, handle, request.data).await?;
    if !request.grants.is_empty() {
        let grant = log_pb::GrantModule { digest: digest.clone(), prefixes: request.grants };
        propose(handle, Kind::GrantModule(grant)).await?;
    }
    Ok(pb::PutModuleResponse { digest, modules: Some(list(shared)?) })
}

/// An empty digest means that of [`default_version`]. Empty grants mean the stored ones.
pub async fn activate(
    Admin { shared, handle }: Admin<'_>,
    request: pb::ActivateModuleRequest,
) -> Result<(), RequestError> {
    let pb::ActivateModuleRequest { name, digest, grants, failure_policy, settings, .. } = request;
    check_policy(failure_policy)?;
    let settings = settings.filter(|it| *it != pb::ModuleSettings::default());
    let digest = if digest.is_empty() { default_version(shared, &name).await? } else { digest };
    if !is_standard(shared, &digest).await? {
        upgrade::check_upload(shared).await?;
    }
    prepare(shared, &digest).await?;
    let expected_settings_version = precondition(shared, &name, request.expected_settings_version)?;
    let keeps_grants = grants.is_empty() && !request.replaces_grants;
    let prefixes = if keeps_grants { default_grants(shared, &name, &digest)? } else { grants };
    let new = NewSettings::Changed(settings.clone());
    let checked = check_settings(shared, &name, &digest, new, prefixes.clone());
    let activate = log_pb::ActivateModule {
        has_activation_hook: checked.await?.has_activation_hook,
        name,
        digest,
        prefixes,
        failure_policy,
        settings,
        expected_settings_version,
        ..Default::default()
    };
    propose(handle, Kind::ActivateModule(activate)).await
}

/// Compares a request's version of the settings with the module's, and returns the version that the
/// log entry compares again. Members of 0.7.0 would skip that second comparison.
fn precondition(
    shared: &Shared,
    name: &str,
    expected: Option<String>,
) -> Result<Option<String>, RequestError> {
    instar_apply::check_settings_version(slot(shared, name)?.as_ref(), expected.as_deref())
        .map_err(RequestError::Rejected)?;
    Ok(if shared.is_upgrade_finalised()? { expected } else { None })
}

/// The version for an activation without a digest: the most recent upload that was not passed over.
pub async fn default_version(shared: &Shared, name: &str) -> Result<Bytes, RequestError> {
    let newest = newest(shared, name).await?;
    let Some(slot) = slot(shared, name)? else { return Ok(newest) };
    let blobs = instar_apply::blobs(&*shared.views.latest()).map_err(unavailable)?;
    if blobs.get(&digest_of(&newest)?).is_some_and(|blob| blob.is_passed_over) {
        return Ok(slot.digest);
    }
    Ok(newest)
}

/// The version that a module has, or else its newest upload.
pub async fn current_version(shared: &Shared, name: &str) -> Result<Bytes, RequestError> {
    match slot(shared, name)? {
        Some(slot) => Ok(slot.digest),
        None => newest(shared, name).await,
    }
}

/// Whether a stored component is a standard module of this release, or of an earlier one.
pub async fn is_standard(shared: &Shared, digest: &[u8]) -> Result<bool, RequestError> {
    if instar_library::released(&digest_name(digest)).is_some() {
        return Ok(true);
    }
    let (view, digest) = (shared.views.latest(), digest_of(digest)?);
    let stored = blocking(move || instar_apply::component(&*view, &digest)).await?;
    let stored = stored.map_err(|error| shared.storage_error(&error))?;
    Ok(stored.is_some_and(|component| instar_library::is_standard(&component)))
}

pub async fn roll_back(
    Admin { shared, handle }: Admin<'_>,
    pb::RollbackModuleRequest { name, expected_previous }: pb::RollbackModuleRequest,
) -> Result<(), RequestError> {
    let Some(slot) = slot(shared, &name)?.filter(|slot| !slot.removing) else {
        let message = format!("there is no activated module {name:?}: see `instarctl module list`");
        return Err(reject(NOT_FOUND, message));
    };
    let Some(pb::ModuleRollback { digest, grants, settings, .. }) = slot.rollback else {
        let message = if slot.previous.is_empty() {
            format!("the module {name:?} has no previous version")
        } else {
            format!(
                "the module {name:?} was rolled back already, or its previous settings are from before \
                 the cluster's upgrade; `instarctl module activate {} --digest {}` activates its \
                 other version with the current settings",
                shell_word(&name),
                digest_name(&slot.previous)
            )
        };
        return Err(reject(FAILED_PRECONDITION, message));
    };
    if !expected_previous.is_empty() && expected_previous != digest {
        let message = "the module's version has changed meanwhile: see `instarctl module list`";
        return Err(reject(FAILED_PRECONDITION, message));
    }
    prepare(shared, &digest).await?;
    let checked = check_settings(shared, &name, &digest, NewSettings::Restored(settings), grants);
    let has_activation_hook = checked.await?.has_activation_hook;
    let activate = log_pb::ActivateModule {
        name,
        digest,
        has_activation_hook,
        is_rollback: true,
        ..Default::default()
    };
    propose(handle, Kind::ActivateModule(activate)).await
}

pub async fn acknowledge(
    Admin { handle, .. }: Admin<'_>,
    pb::AcknowledgeReactionsRequest { name, revision }: pb::AcknowledgeReactionsRequest,
) -> Result<(), RequestError> {
    let seen = log_pb::AcknowledgeReactions { name, revision };
    propose(handle, Kind::AcknowledgeReactions(seen)).await
}

pub async fn release(
    Admin { shared, handle }: Admin<'_>,
    pb::ReleaseMountRequest { prefix }: pb::ReleaseMountRequest,
) -> Result<(), RequestError> {
    if !shared.is_upgrade_finalised()? {
        let message = "until the upgrade is finalised, a former mount ends after ten minutes, or with \
                       a second `--unmount`";
        return Err(reject(FAILED_PRECONDITION, message));
    }
    propose(handle, Kind::ReleaseMount(log_pb::ReleaseMount { prefix })).await
}

pub async fn rows(
    shared: &Shared,
    request: pb::ModuleRowsRequest,
) -> Result<pb::ModuleRows, RequestError> {
    let (view, time_ms) = (shared.views.latest(), shared.node.raft.time_ms());
    let page = blocking(move || instar_apply::module_rows(&*view, &request, time_ms));
    page.await?.map_err(|error| shared.query_error(error))
}

pub async fn disable(
    admin: Admin<'_>,
    pb::DisableModuleRequest { name }: pb::DisableModuleRequest,
) -> Result<(), RequestError> {
    propose(admin.handle, Kind::DisableModule(log_pb::DisableModule { name })).await
}

pub async fn remove(
    Admin { shared, handle }: Admin<'_>,
    pb::RemoveModuleRequest { name }: pb::RemoveModuleRequest,
) -> Result<(), RequestError> {
    // Wait until a component that was just uploaded has a name.
    wait_named(shared).await?;
    propose(handle, Kind::RemoveModule(log_pb::RemoveModule { name: name.clone() })).await?;
    wait_removed(shared, &name).await
}

pub async fn discard(
    Admin { handle, .. }: Admin<'_>,
    pb::DiscardUploadRequest { digest }: pb::DiscardUploadRequest,
) -> Result<(), RequestError> {
    propose(handle, Kind::DiscardUpload(log_pb::DiscardUpload { digest })).await
}

fn check_policy(number: i32) -> Result<(), RequestError> {
    let unknown = |_| reject(INVALID_ARGUMENT, format!("unknown failure policy {number}"));
    pb::FailurePolicy::try_from(number).map(drop).map_err(unknown)
}

/// Changes the settings of a module that has been activated.
pub async fn configure(
    Admin { shared, handle }: Admin<'_>,
    request: pb::ConfigureModuleRequest,
) -> Result<(), RequestError> {
    let pb::ConfigureModuleRequest { name, settings, expected_settings_version } = request;
    let Some(slot) = slot(shared, &name)? else {
        let message = format!(
            "there is no activated module {name:?}: pass these settings to `instarctl module \
             activate` instead"
        );
        return Err(reject(NOT_FOUND, message));
    };
    if slot.removing {
        return Err(reject(FAILED_PRECONDITION, format!("the module {name:?} is being removed")));
    }
    let expected_settings_version = precondition(shared, &name, expected_settings_version)?;
    let settings = Some(settings.unwrap_or_default());
    let new = NewSettings::Changed(settings.clone());
    check_settings(shared, &name, &slot.digest, new, slot.prefixes).await?;
    let configure = log_pb::ConfigureModule { name, settings, expected_settings_version };
    propose(handle, Kind::ConfigureModule(configure)).await
}

/// Validates the settings that the module would have and runs its `init`, so that an `init` that
/// fails or does not end never blocks the apply thread.
async fn check_settings(
    shared: &Shared,
    name: &str,
    digest: &[u8],
    new: NewSettings,
    grants: Vec<Bytes>,
) -> Result<Checked, RequestError> {
    let digest = digest_of(digest)?;
    let module = match shared.machines.compiled_module(&digest) {
        Some(module) => module,
        None => compile(shared, stored_component(shared, digest, true).await?).await?,
    };
    if module.description().name != name {
        // Applying the command rejects it with that reason.
        return Ok(Checked::default());
    }
    let view = shared.views.latest();
    let registry = shared.machines.clone();
    let checked = blocking(move || {
        instar_apply::check_module_settings(&view, &registry, &module, &new, &grants)
    });
    checked.await?.map_err(|error| shared.query_error(error))
}

/// Returns a component of the module: the given one, else the current one, else the newest upload.
pub async fn component(
    shared: &Shared,
    pb::GetModuleRequest { name, digest }: pb::GetModuleRequest,
) -> Result<(MachineDigest, Bytes), RequestError> {
    let digest = match (digest.is_empty(), slot(shared, &name)?) {
        (true, Some(slot)) => slot.digest,
        (true, None) => newest(shared, &name).await?,
        (false, _) => digest,
    };
    let digest = digest_of(&digest)?;
    let listed = list(shared)?.components.into_iter().find(|it| it.digest == digest.as_slice());
    // A component has no name until a voter has compiled it.
    if let Some(other) = listed.filter(|it| !it.name.is_empty() && it.name != name) {
        let message = format!("that component is the module {:?}, not {name:?}", other.name);
        return Err(reject(NOT_FOUND, message));
    }
    Ok((digest, stored_component(shared, digest, true).await?))
}

/// The record of a module that has been activated.
pub(crate) fn slot(
    shared: &Shared,
    name: &str,
) -> Result<Option<log_pb::ModuleSlot>, RequestError> {
    let slots = instar_apply::module_slots(&*shared.views.latest()).map_err(unavailable)?;
    Ok(slots.into_iter().find(|slot| slot.name == name))
}

pub(crate) fn is_uploaded(shared: &Shared, name: &str) -> Result<bool, RequestError> {
    Ok(list(shared)?.components.iter().any(|it| it.name == name))
}

/// If the module is being removed, waits until its name is free.
async fn wait_removed(shared: &Shared, name: &str) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let slots = instar_apply::module_slots(&*shared.views.latest()).map_err(unavailable)?;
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
    let mut blobs = instar_apply::blobs(&*view).map_err(unavailable)?;
    let put_with = blobs.remove(&digest_of(digest)?).map(|blob| blob.prefixes);
    if let Some(prefixes) = put_with.filter(|prefixes| !prefixes.is_empty()) {
        return Ok(prefixes);
    }
    Ok(slot(shared, name)?.map(|slot| slot.prefixes).unwrap_or_default())
}

/// Validates and compiles the component locally, uploads it through the log, and returns its
/// digest.
async fn store(shared: &Shared, handle: &Handle, component: Bytes) -> Result<Bytes, RequestError> {
    let digest = component_digest(&component);
    let module = match shared.machines.compiled_module(&digest) {
        Some(module) => module,
        None => compile(shared, component.clone()).await?,
    };
    handle.read_index().await?;
    // A removal in progress would delete the new component too.
    wait_removed(shared, &module.description().name).await?;
    upload(shared, handle, &component, Upload::Module).await?;
    Ok(Bytes::copy_from_slice(&digest))
}

async fn compile(shared: &Shared, component: Bytes) -> Result<Module, RequestError> {
    let registry = shared.machines.clone();
    blocking(move || registry.compile_untrusted_module(component)).await?.map_err(compile_error)
}

/// The most recently uploaded component with this name.
async fn newest(shared: &Shared, name: &str) -> Result<Bytes, RequestError> {
    let components = wait_named(shared).await?;
    // The component without a name may be the version that the operator means.
    if components.iter().any(is_unnamed) {
        let message = "no voter has compiled the module in time: try again, or pass its digest in \
            --digest";
        return Err(reject(DEADLINE_EXCEEDED, message));
    }
    let found = components.into_iter().rfind(|it| it.name == name);
    let message = format!(
        "no component has been uploaded for module {name:?}: upload one with `instarctl module put`"
    );
    found.map(|it| it.digest).ok_or_else(|| reject(NOT_FOUND, message))
}

/// Lists the components once all fully uploaded ones have been compiled by a voter. Before that,
/// they have no names.
async fn wait_named(shared: &Shared) -> Result<Vec<pb::ModuleComponent>, RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let components = list(shared)?.components;
        if !components.iter().any(is_unnamed) || tokio::time::Instant::now() >= deadline {
            return Ok(components);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_unnamed(component: &pb::ModuleComponent) -> bool {
    let is_uploaded = component.received_bytes == component.size_bytes;
    is_uploaded && component.name.is_empty() && component.refusal.is_empty()
}

/// Waits until every voter has reported that it can run the module.
async fn prepare(shared: &Shared, digest: &Bytes) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + PREPARE_TIMEOUT;
    loop {
        let modules = list(shared)?;
        let component = modules.components.iter().find(|it| it.digest == *digest);
        let Some(component) = component.filter(|it| it.received_bytes == it.size_bytes) else {
            let name = digest_name(digest);
            let message = format!(
                "the module {name} is missing or not fully uploaded: put it first, with `instarctl \
                 module put`"
            );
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
                    "member {id:x} has not compiled the module in time: check it with `instarctl doctor`"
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
    let readiness = instar_apply::readiness(&*shared.views.latest(), &digest_of(digest)?)
        .map_err(unavailable)?;
    let members = shared.node.raft.members();
    let is_late = |it: &&MemberRecord| !it.is_learner && !readiness.contains_key(&it.id);
    Ok(members.iter().find(is_late).map(|member| member.id))
}

pub async fn list_with_usage(shared: &Shared) -> Result<pb::Modules, RequestError> {
    let mut usage = module_usage::usage(shared).await?;
    let mut listed = list(shared)?;
    for module in &mut listed.modules {
        module.usage = usage.remove(&module.name);
    }
    Ok(listed)
}

fn status(slot: log_pb::ModuleSlot, hook: HookState) -> pb::ModuleStatus {
    pb::ModuleStatus {
        disabled_by_failures: instar_apply::is_disabled_by_failures(&slot),
        settings_version: instar_apply::settings_version(&slot),
        failure_policy: slot.failure_policy,
        name: slot.name,
        digest: slot.digest,
        previous: slot.previous,
        grants: slot.prefixes,
        enabled: slot.enabled,
        failures: slot.failures,
        last_failure: Fault::explain(&slot.last_failure).to_owned(),
        removing: slot.removing,
        settings: Some(slot.settings.unwrap_or_default()),
        activating: hook == HookState::Running,
        activation_failure: match hook {
            HookState::Done | HookState::Running => String::new(),
            HookState::Failed(reason) if reason.is_empty() => {
                "a step failed, or its writes were rejected".to_owned()
            }
            HookState::Failed(reason) => reason,
        },
        usage: None,
        rollback: slot.rollback.map(|mut rollback| {
            rollback.settings.iter_mut().for_each(|settings| settings.config = None);
            rollback
        }),
        missed_reactions: slot.missed_reactions.map(|missed| {
            let reason = match missed.reason.as_str() {
                "" => {
                    "its writes were rejected or were too large, or the changes could not be read"
                }
                code => Fault::explain(code),
            };
            pb::MissedReactions { reason: reason.to_owned(), ..missed }
        }),
    }
}

pub fn list(shared: &Shared) -> Result<pb::Modules, RequestError> {
    let view = shared.views.latest();
    let mut modules = Vec::new();
    for slot in instar_apply::module_slots(&*view).map_err(unavailable)? {
        let hook = instar_apply::hook_state(&*view, &slot.name).map_err(unavailable)?;
        modules.push(status(slot, hook));
    }
    let mut components = Vec::new();
    let mut blobs: Vec<_> = instar_apply::blobs(&*view).map_err(unavailable)?.into_iter().collect();
    blobs.sort_by_key(|(_, blob)| blob.number);
    for (digest, blob) in blobs.into_iter().filter(|(_, blob)| blob.for_module) {
        let readiness = instar_apply::readiness(&*view, &digest).map_err(unavailable)?;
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
    Ok(pb::Modules { modules, components })
}
