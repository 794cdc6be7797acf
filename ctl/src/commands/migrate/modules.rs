//! Checks both clusters' modules before the migration starts. A module that is enabled on the new cluster would
//! change the replayed writes, and a mount that is missing there would store a client's call as an ordinary key.

use proto::instar::v1::{ListModulesRequest, ModuleStatus};

use super::retry::retried;
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// `None` if the cluster runs etcd.
pub async fn list(client: &Client) -> Result<Option<Vec<ModuleStatus>>, Failure> {
    match retried(async || rpc!(client, Read, module.list(ListModulesRequest {}))).await {
        Ok(listed) => Ok(Some(listed.modules)),
        Err(failure) if failure.is_unimplemented() => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Each list is `None` for etcd.
pub fn check(
    old: Option<&[ModuleStatus]>,
    new: Option<&[ModuleStatus]>,
    allows_mounts: bool,
) -> Result<(), Failure> {
    let active = enabled(new.unwrap_or_default());
    if !active.is_empty() {
        let message = format!(
            "the new cluster has enabled modules ({active}), which would reject or add to the replayed writes"
        );
        return Err(Failure::error(message).with_hint(
            "run `module disable` for each module on the new cluster, and enable the modules again \
             after the switch",
        ));
    }
    let Some(old) = old else { return Ok(()) };
    let on_new = mounts(new.unwrap_or_default());
    let missing = Vec::from_iter(mounts(old).into_iter().filter(|it| !on_new.contains(it)));
    if !missing.is_empty() {
        let message = format!(
            "the old cluster has mounts ({}), and the new cluster would store a put under a mount \
             as an ordinary key instead of calling the module",
            missing.join(", ")
        );
        if new.is_none() && !allows_mounts {
            let hint = "pass --allow-mounts if the clients of those modules will not move to the \
                new cluster";
            return Err(Failure::error(message).with_hint(hint));
        }
        err_line!("Warning: {message}.");
    }
    let names = enabled(old);
    let names = if names.is_empty() { "none is enabled" } else { &names };
    err_line!(
        "Note: the copy gets all keys, leases, users and roles, but not the rules and private rows \
         of modules ({names}) or of your own state machine, and not the tenants' limits."
    );
    Ok(())
}

fn enabled(modules: &[ModuleStatus]) -> String {
    let enabled = modules.iter().filter(|it| it.enabled || it.activating);
    Vec::from_iter(enabled.map(|it| it.name.as_str())).join(", ")
}

fn mounts(modules: &[ModuleStatus]) -> Vec<&str> {
    let mounts = modules.iter().filter_map(|it| it.settings.as_ref()?.mount.as_deref());
    mounts.filter(|it| !it.is_empty()).collect()
}
