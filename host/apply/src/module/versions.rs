//! Records a module's versions in the state: the grants, failure policy and settings of the previous version, for a
//! rollback, and which uploads the operator has skipped by activating another one.
//!
//! Invariant: an activation changes a module's version only if there is a new upload, or if it
//! names a digest. A rollback changes the version too, but cannot be repeated to go further back.

use instar_runtime::Rejection;
use instar_storage::{Overlay, StorageError};
use proto::instar::log as pb;
use proto::instar::v1::ModuleRollback;

use crate::command::{FAILED_PRECONDITION, reject};
use crate::host_table;
use crate::machine::environment;

/// What a rollback restores after this activation.
pub(super) fn rollback_after(
    activate: &pb::ActivateModule,
    before: &pb::ModuleSlot,
) -> Option<ModuleRollback> {
    if before.digest == activate.digest {
        return before.rollback.clone();
    }
    Some(ModuleRollback {
        digest: before.digest.clone(),
        grants: before.prefixes.clone(),
        failure_policy: before.failure_policy,
        settings: before.settings.clone(),
        has_migrated: activate.has_activation_hook,
    })
}

/// Returns `slot` with the grants, policy and settings that its component had as the previous version.
pub(super) fn rolled_back(
    slot: pb::ModuleSlot,
    before: Option<&pb::ModuleSlot>,
) -> Result<pb::ModuleSlot, Rejection> {
    let target = before.and_then(|it| it.rollback.clone()).filter(|it| it.digest == slot.digest);
    let Some(ModuleRollback { grants, failure_policy, settings, .. }) = target else {
        let message = "the module's version has changed meanwhile: see `instarctl module list`";
        return Err(reject(FAILED_PRECONDITION, message));
    };
    Ok(pb::ModuleSlot { prefixes: grants, failure_policy, settings, rollback: None, ..slot })
}

/// Marks the module's other uploads as skipped, so that a later activation without a digest does not choose them.
pub(super) fn pass_over_others(
    overlay: &mut Overlay,
    slot: &pb::ModuleSlot,
) -> Result<(), StorageError> {
    if !environment::of(&host_table::slots(overlay)?).rules().modules.records_versions {
        return Ok(());
    }
    for (digest, blob) in host_table::blobs(overlay)? {
        let readiness = host_table::readiness(overlay, &digest)?;
        let is_own = blob.for_module && readiness.values().any(|it| it.name == slot.name);
        let is_passed_over = slot.digest != digest.as_slice();
        if is_own && blob.is_passed_over != is_passed_over {
            host_table::write_blob(overlay, &digest, &pb::Blob { is_passed_over, ..blob })?;
        }
    }
    Ok(())
}
