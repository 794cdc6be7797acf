//! Records a module's versions in the state: the grants, failure policy and settings of the previous version, for a
//! rollback, and which uploads the operator has skipped by activating another one.
//!
//! Invariant: an activation changes a module's version only if there is a new upload, or if it
//! names a digest. A rollback changes the version too, but cannot be repeated to go further back.

use instar_runtime::Rejection;
use instar_storage::{Overlay, StorageError, component_digest};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::v1::ModuleRollback;

use crate::command::{ABORTED, FAILED_PRECONDITION, reject};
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
    Some(ModuleRollback { has_migrated: activate.has_activation_hook, ..chosen(before) })
}

/// What operators have chosen for a module.
fn chosen(slot: &pb::ModuleSlot) -> ModuleRollback {
    ModuleRollback {
        digest: slot.digest.clone(),
        grants: slot.prefixes.clone(),
        failure_policy: slot.failure_policy,
        settings: slot.settings.clone(),
        has_migrated: false,
    }
}

/// A hash of the module's component, grants, failure policy and settings. The log contains such
/// hashes, so the function must never change.
pub fn settings_version(slot: &pb::ModuleSlot) -> String {
    hex::encode(&component_digest(&chosen(slot).encode_to_vec())[..8])
}

/// Rejects a change that was made for other settings. A module that is not installed has the empty
/// version.
pub fn check_settings_version(
    slot: Option<&pb::ModuleSlot>,
    expected: Option<&str>,
) -> Result<(), Rejection> {
    match expected {
        Some(expected) if expected != slot.map(settings_version).unwrap_or_default() => {
            Err(reject(
                ABORTED,
                "the module has changed since you read its settings, so nothing was saved: read them \
             again, and repeat your change",
            ))
        }
        _ => Ok(()),
    }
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::instar::v1::ModuleSettings;

    use super::*;

    #[test]
    fn settings_version_follows_only_what_operators_choose() {
        let slot = pb::ModuleSlot { digest: Bytes::from_static(b"a"), ..Default::default() };
        let version = settings_version(&slot);
        assert_eq!(version, "23dca2a742961237");
        let check = |slot| check_settings_version(Some(&slot), Some(&version)).is_ok();
        assert!(check(pb::ModuleSlot { failures: 3, enabled: true, ..slot.clone() }));
        let settings = Some(ModuleSettings { warn_only: Some(true), ..Default::default() });
        assert!(!check(pb::ModuleSlot { settings, ..slot.clone() }));
        assert!(!check(pb::ModuleSlot { prefixes: vec![Bytes::new()], ..slot.clone() }));
        assert!(check_settings_version(Some(&slot), Some("")).is_err());
        assert!(check_settings_version(None, Some("")).is_ok());
    }
}
