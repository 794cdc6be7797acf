//! Requests that depend on all members: upgrade status, finalising an upgrade, and permission to
//! upload code.

use instar_config::{Environment, Rules};
use proto::instar::log::host_command::Kind;
use proto::instar::v1 as pb;

use super::Admin;
use super::shared::Shared;
use super::support::{FAILED_PRECONDITION, PERMISSION_DENIED, propose, reject, unavailable};
use crate::error::RequestError;

/// The cluster's environment, according to this member's state.
pub fn environment(shared: &Shared) -> Result<Environment, RequestError> {
    Ok(instar_apply::environment_of(
        &instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?,
    ))
}

/// Rejects a request for `features`, a plural noun, unless the cluster's environment has them.
pub fn require(
    shared: &Shared,
    has_features: fn(&Rules) -> bool,
    features: &str,
) -> Result<(), RequestError> {
    if has_features(environment(shared)?.rules()) {
        return Ok(());
    }
    let message = format!("{features} need a finalised upgrade: run `instarctl upgrade finalise`");
    Err(reject(FAILED_PRECONDITION, message))
}

pub async fn status(shared: &Shared) -> Result<pb::UpgradeStatus, RequestError> {
    let members = shared.node.upgrade.survey().await;
    let slots = instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?;
    let environment = instar_apply::environment_of(&slots);
    Ok(pb::UpgradeStatus {
        environment: environment.to_string(),
        newest: Environment::NEWEST.to_string(),
        finalised: environment == Environment::NEWEST,
        architecture: slots.architecture,
        members,
    })
}

/// Moves the cluster to the newest environment, unless a member cannot follow.
pub async fn finalise(
    Admin { shared, handle }: Admin<'_>,
) -> Result<pb::UpgradeStatus, RequestError> {
    let before = status(shared).await?;
    if before.finalised {
        return Ok(before);
    }
    let blocked = before.members.iter().filter(|member| !member.obstacle.is_empty());
    let obstacles: Vec<String> = blocked
        .map(|member| format!("member {} {}", proto::member_label(member), member.obstacle))
        .collect();
    if !obstacles.is_empty() {
        let message = format!("the upgrade cannot be finalised: {}", obstacles.join("; "));
        return Err(reject(FAILED_PRECONDITION, message));
    }
    let slots = instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?;
    let settle = instar_apply::settle_command(&slots, Environment::NEWEST);
    let proposed = propose(handle, Kind::Settle(settle)).await;
    // A failed proposal is fine if another operator finalised first.
    if environment(shared)? != Environment::NEWEST {
        proposed?;
    }
    status(shared).await
}

/// Rejects an upload if this member allows it only because it listens on loopback, and another
/// member denies uploads. The code would run on that member too.
pub async fn check_upload(shared: &Shared) -> Result<(), RequestError> {
    let upgrade = &shared.node.upgrade;
    if upgrade.uploads() != pb::Uploads::Loopback
        || !environment(shared)?.rules().shares_upload_denial
    {
        return Ok(());
    }
    let Some(disagreement) = proto::upload_disagreement(&upgrade.survey().await) else {
        return Ok(());
    };
    let message = format!("{disagreement}; start the members with --machine-upgrades to allow it");
    Err(reject(PERMISSION_DENIED, message))
}
