//! Finds the inactive state machines that are consulted for permission checks ([`Standby`]).

use instar_apply::{MachineDigest, Standby};
use instar_env::thread::spawn_blocking;
use instar_runtime::Machine;
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::v1::{ListTenantsRequest, ListTenantsResponse};

use super::machine::check_successor;
use super::shared::Shared;
use super::support::{FAILED_PRECONDITION, digest_of, reject, unavailable};
use crate::error::RequestError;

/// The state machine that a rollback would activate, according to this member's state.
pub async fn previous(shared: &Shared) -> Result<Option<Standby>, RequestError> {
    let slots = instar_apply::slots(&*shared.views.latest()).map_err(unavailable)?;
    let Ok(digest) = MachineDigest::try_from(&slots.previous[..]) else { return Ok(None) };
    let machine = compiled(shared, digest).await?;
    Ok(machine.map(|machine| Standby { machine, views: shared.views.clone() }))
}

/// The state machine about to be activated. `None` if it is missing or does not support
/// authentication: applying the command rejects both cases with a reason.
pub async fn candidate(shared: &Shared, digest: &[u8]) -> Result<Option<Standby>, RequestError> {
    let digest = digest_of(digest)?;
    check_successor(shared, &digest)?;
    let Some(machine) = compiled(shared, digest).await? else { return Ok(None) };
    let knows_users = instar_apply::knows_authentication(&machine).map_err(unavailable)?;
    let candidate = Standby { machine, views: shared.views.clone() };
    Ok(knows_users.then_some(candidate))
}

/// Rejects a state machine that would neither count nor limit the tenants that the cluster has. They
/// outlast a time without authentication.
pub async fn check_keeps_tenants(shared: &Shared, digest: &[u8]) -> Result<(), RequestError> {
    let list = instar_apply::internal_request(Kind::ListTenants(ListTenantsRequest::default()));
    let listed = shared.machines.reader().query(&shared.views.latest(), &list).ok();
    // An active machine that fails here must be replaceable.
    let listed = listed.and_then(|reply| ListTenantsResponse::decode(reply.body).ok());
    if listed.is_none_or(|it| it.tenants.is_empty()) {
        return Ok(());
    }
    let Some(machine) = compiled(shared, digest_of(digest)?).await? else { return Ok(()) };
    if (Standby { machine, views: shared.views.clone() }).query_local(&list).is_ok() {
        return Ok(());
    }
    let message = "this state machine does not support tenants, so their limits would no longer \
        apply: run `instarctl machine update` in its project, or first run `instarctl tenant \
        delete --keep-keys` for each tenant";
    Err(reject(FAILED_PRECONDITION, message))
}

/// Returns a state machine, compiling it first if this member has just started. `None` if the state
/// lacks the component.
async fn compiled(shared: &Shared, digest: MachineDigest) -> Result<Option<Machine>, RequestError> {
    if let Some(machine) = shared.machines.compiled(&digest) {
        return Ok(Some(machine));
    }
    let component =
        instar_apply::component(&*shared.views.latest(), &digest).map_err(unavailable)?;
    let Some(component) = component else { return Ok(None) };
    let machines = shared.machines.clone();
    match spawn_blocking(move || machines.compile(&component)).await {
        Ok(Ok(_)) => Ok(shared.machines.compiled(&digest)),
        Ok(Err(error)) if error.is_local() => Err(unavailable(error)),
        Ok(Err(error)) => Err(reject(FAILED_PRECONDITION, error)),
        Err(_) => Err(RequestError::Stopped),
    }
}
