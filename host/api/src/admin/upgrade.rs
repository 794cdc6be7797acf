//! Requests that depend on all members: upgrade status, finalising an upgrade, and permission to
//! upload code.

use bytes::Bytes;
use instar_apply::machine::upgrade::{has_activated, is_upgrade_on_probation};
use instar_node::upgrade::UpgradeError;
use proto::instar::log::host_command::Kind;
use proto::instar::v1 as pb;

use super::Admin;
use super::shared::Shared;
use super::support::{
    FAILED_PRECONDITION, PERMISSION_DENIED, UNIMPLEMENTED, propose, reject, unavailable,
};
use crate::error::RequestError;

impl From<UpgradeError> for RequestError {
    fn from(error: UpgradeError) -> Self {
        match error {
            UpgradeError::Members(_) | UpgradeError::Earlier(_) => {
                reject(FAILED_PRECONDITION, error)
            }
            UpgradeError::Rejected(rejection) => Self::Rejected(rejection),
            UpgradeError::Propose(error) => error.into(),
            UpgradeError::Stopping => Self::Stopped,
            other => unavailable(other),
        }
    }
}

/// Rejects a request that changes or calls a component, while the cluster is in the environment of a
/// release before the previous one. Requests therefore need to know only the current rules.
pub fn check_environment(shared: &Shared) -> Result<(), RequestError> {
    Ok(shared.node.upgrade.check_environment()?)
}

pub async fn status(shared: &Shared) -> Result<pb::UpgradeStatus, RequestError> {
    Ok(shared.node.upgrade.status().await?)
}

pub async fn finalise(
    Admin { shared, handle }: Admin<'_>,
) -> Result<pb::UpgradeStatus, RequestError> {
    shared.node.upgrade.finalise(handle).await?;
    status(shared).await
}

/// The state machine that an upgrade has put on probation. No client has supplied it, or the one that
/// a rollback returns to.
pub fn machine_on_probation(shared: &Shared) -> Result<Option<Bytes>, RequestError> {
    let slots = instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?;
    Ok(is_upgrade_on_probation(&slots).then_some(slots.active))
}

/// The version that an upgrade has replaced, if a rollback of this module returns to it. A release has
/// built that version.
pub fn replaced_version(shared: &Shared, module: &str) -> Result<Option<Bytes>, RequestError> {
    let view = shared.views.latest();
    let slots = instar_apply::slots(&*view).map_err(unavailable)?;
    let modules = instar_apply::module_slots(&*view).map_err(unavailable)?;
    let updated =
        modules.into_iter().find(|it| it.name == module && has_activated(&slots, &it.digest));
    Ok(updated.map(|slot| slot.previous))
}

/// Rejects an upload if this member allows it only because it listens on loopback, and another
/// member denies uploads. The code would run on that member too.
pub async fn check_upload(shared: &Shared) -> Result<(), RequestError> {
    let upgrade = &shared.node.upgrade;
    if upgrade.uploads() != pb::Uploads::Loopback {
        return Ok(());
    }
    let Some(disagreement) = upgrade.upload_disagreement().await else { return Ok(()) };
    let message = format!("{disagreement}; start the members with --machine-upgrades to allow it");
    Err(reject(PERMISSION_DENIED, message))
}

/// Before the upgrade is finalised, the cluster answers as one of the previous release.
pub async fn skip_revisions(Admin { shared, handle }: Admin<'_>) -> Result<(), RequestError> {
    if !shared.is_upgrade_finalised()? {
        return Err(reject(
            UNIMPLEMENTED,
            "revisions cannot be skipped until the upgrade is finalised",
        ));
    }
    propose(handle, Kind::SkipRevisions(instar_raft::history::skip_now())).await
}
