//! Compiles uploaded modules, and logs warnings about those that need the operator's attention.

use std::collections::BTreeSet;
use std::sync::Arc;

use instar_apply::host_table::MachineDigest;
use instar_apply::module::commands::{is_disabled_by_failures, module_slots};
use instar_config::logging::shell_word;
use instar_env::thread::spawn_blocking;
use instar_metrics::metrics;
use instar_runtime::{ComponentRegistry, Fault};
use instar_storage::{StorageError, Views};
use proto::instar::log as pb;
use proto::instar::v1::FailurePolicy;

use super::refusal::{COMPILER_PANICKED, DIGEST_MISMATCH, Refusal};
use crate::limits::MODULE_FAILURES;

/// Drops the telemetry and metrics of removed modules.
pub(crate) fn forget_removed(
    registry: &ComponentRegistry,
    views: &Views,
) -> Result<(), StorageError> {
    let telemetry = registry.telemetry();
    // List the modules before reading the state, so that each one that still exists has a slot
    // in the view.
    let known = telemetry.modules();
    let slots = module_slots(&*views.latest())?;
    let is_gone = |name: &&String| slots.iter().all(|slot| slot.name != **name);
    known.iter().filter(is_gone).for_each(|name| telemetry.forget(name));
    metrics().modules.retain_states(|name| slots.iter().any(|slot| slot.name == name));
    Ok(())
}

/// Logs each warning that is not in `logged` yet.
pub(crate) fn log_warnings(
    views: &Views,
    logged: &mut BTreeSet<String>,
) -> Result<(), StorageError> {
    let slots = module_slots(&*views.latest())?;
    let warnings: BTreeSet<String> = slots.iter().filter_map(warning).collect();
    for warning in warnings.difference(logged) {
        tracing::warn!("{warning}");
    }
    *logged = warnings;
    Ok(())
}

/// Compiles a module, and returns its readiness report.
pub(crate) async fn compile_module(
    registry: Arc<ComponentRegistry>,
    digest: MachineDigest,
    component: Vec<u8>,
) -> Result<pb::Ready, Refusal> {
    let compiling = move || match registry.compiled_module(&digest) {
        Some(module) => Ok(module),
        None => registry.compile_untrusted_module(component.into()),
    };
    let compiled = spawn_blocking(compiling).await;
    let module = compiled.map_err(|_| Refusal::from(COMPILER_PANICKED))??;
    if module.digest() != digest {
        return Err(DIGEST_MISMATCH.into());
    }
    let name = module.description().name.clone();
    let version = module.description().version.clone();
    let digest = instar_storage::host_table::digest_name(&digest);
    tracing::info!(module = name, digest, "compiled a module");
    Ok(pb::Ready { name, version, ..pb::Ready::default() })
}

fn warning(slot: &pb::ModuleSlot) -> Option<String> {
    let name = &slot.name;
    if is_disabled_by_failures(slot) && !slot.removing {
        let reason = Fault::explain(&slot.last_failure);
        return Some(format!("the module {name:?} is disabled because it kept failing: {reason}"));
    }
    if !slot.enabled || slot.failure_policy() != FailurePolicy::Unspecified {
        return None;
    }
    Some(format!(
        "the module {name:?} has no failure policy, so {MODULE_FAILURES} failing requests in a row from any client \
             disable it; run `instarctl module activate {} --on-failure reject`",
        shell_word(name)
    ))
}
