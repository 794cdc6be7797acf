//! Finds what a switch would leave on the old cluster: modules with their rules, private data and
//! mounts, and the tenants' limits.
//!
//! Invariant: without the user's consent, the new cluster is not promoted while something would stay
//! behind. The replay continues regardless, because the standby is still better than none.

use std::cell::RefCell;

use proto::instar::v1::{ListModulesRequest, ListTenantsRequest, ModuleStatus, Tenant};

use super::fence::Fence;
use super::records::Records;
use super::retry::retried;
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

pub const CONSENT: &str = "remove them from the old cluster, or pass --allow-mounts to switch without \
    them. A backup keeps them";

pub struct LeftBehind<'a> {
    old: &'a Client,
    new: &'a Client,
    fence: &'a Fence<'a>,
    has_consent: bool,
    /// What the last check has found, and recorded in the new cluster.
    found: RefCell<Option<Vec<String>>>,
}

impl<'a> LeftBehind<'a> {
    pub fn new(old: &'a Client, new: &'a Client, fence: &'a Fence<'a>, has_consent: bool) -> Self {
        Self { old, new, fence, has_consent, found: RefCell::default() }
    }

    /// Reports a change, and records it for `promote`. Returns why the switch is refused, if it is.
    pub async fn check(&self) -> Result<Option<Failure>, Failure> {
        let modules = modules(self.old).await?.unwrap_or_default();
        let found = describe(&modules, &tenants(self.old).await?, &tenants(self.new).await?);
        let message = format!("the new cluster lacks {}", found.join("; "));
        let is_refused = !found.is_empty() && !self.has_consent;
        if self.found.borrow().as_ref() != Some(&found) {
            if is_refused {
                err_line!("Warning: {message}.\nHint: before the switch, {CONSENT}.");
            } else if !found.is_empty() {
                err_line!("Note: {message}.");
            }
            let record =
                async || Records::read(self.new).await?.set_incomplete(self.new, is_refused).await;
            self.fence.write(retried(record)).await?;
            self.found.replace(Some(found));
        }
        Ok(is_refused.then(|| Failure::error(message).with_hint(CONSENT)))
    }
}

/// `None` if the cluster runs etcd.
pub async fn modules(client: &Client) -> Result<Option<Vec<ModuleStatus>>, Failure> {
    let listed = retried(async || rpc!(client, Read, module.list(ListModulesRequest {}))).await;
    Ok(if_served(listed)?.map(|listed| listed.modules))
}

async fn tenants(client: &Client) -> Result<Vec<Tenant>, Failure> {
    let listed =
        retried(async || rpc!(client, Read, tenants.list(ListTenantsRequest::default()))).await;
    Ok(if_served(listed)?.map(|listed| listed.tenants).unwrap_or_default())
}

fn if_served<T>(response: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match response {
        Err(failure) if failure.is_unimplemented() => Ok(None),
        response => response.map(Some),
    }
}

fn is_enabled(module: &ModuleStatus) -> bool {
    module.enabled || module.activating
}

/// A module counts even if the new cluster has it from a backup, because its private data is not followed.
fn describe(modules: &[ModuleStatus], old: &[Tenant], new: &[Tenant]) -> Vec<String> {
    let module = |module: &ModuleStatus| {
        let name = &module.name;
        match module.settings.as_ref().and_then(|it| it.mount.as_deref()).unwrap_or_default() {
            "" => is_enabled(module).then(|| format!("the rules and data of the module {name}")),
            mount => Some(format!(
                "the data of the module {name}, and would store a call to its mount {mount} as a key"
            )),
        }
    };
    let is_copied = |old: &&Tenant| {
        new.iter().any(|new| {
            (&new.name, &new.prefix, &new.limits) == (&old.name, &old.prefix, &old.limits)
        })
    };
    let tenants = old.iter().filter(|it| !is_copied(it));
    let tenants = tenants.map(|it| format!("the limits of the tenant {}", it.name));
    modules.iter().filter_map(module).chain(tenants).collect()
}

/// `modules` are those of the new cluster.
pub fn check_none_enabled(modules: &[ModuleStatus]) -> Result<(), Failure> {
    let enabled = Vec::from_iter(modules.iter().filter(|it| is_enabled(it)).map(|it| &*it.name));
    if enabled.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the new cluster has enabled modules ({}), which would reject or add to the replayed writes",
        enabled.join(", ")
    );
    Err(Failure::error(message).with_hint(
        "run `module disable` for each module on the new cluster, and enable the modules again \
         after the switch",
    ))
}
