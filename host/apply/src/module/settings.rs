//! The operator's settings for a module: how changes are merged, and what the defaults are.

use bytes::Bytes;
use instar_runtime::Rejection;
use prost::Message;
use proto::instar::v1::{ModulePermission, ModuleSettings};

use super::mounts;
use crate::command::{INVALID_ARGUMENT, reject};
use crate::limits::{
    MODULE_CONFIG_BYTES, MODULE_DEFAULT_FUEL, MODULE_DEFAULT_MEMORY_BYTES,
    MODULE_DEFAULT_QUERY_FUEL, MODULE_MAX_FUEL, MODULE_MAX_MEMORY_BYTES, MODULE_MAX_QUERY_FUEL,
    MODULE_PERMISSION_BYTES,
};

/// A module's settings, with the defaults filled in.
#[derive(Debug, Clone)]
pub struct Settings {
    pub config: Bytes,
    pub fuel: u64,
    pub query_fuel: u64,
    pub memory_bytes: usize,
    pub warn_only: bool,
    pub unrestricted_queries: bool,
    pub permissions: Vec<ModulePermission>,
}

impl Settings {
    pub fn of(stored: Option<&ModuleSettings>) -> Self {
        let stored = stored.cloned().unwrap_or_default();
        Settings {
            config: stored.config.unwrap_or_default(),
            fuel: stored.fuel.unwrap_or(MODULE_DEFAULT_FUEL),
            query_fuel: stored.query_fuel.unwrap_or(MODULE_DEFAULT_QUERY_FUEL),
            memory_bytes: stored.memory_bytes.map_or(MODULE_DEFAULT_MEMORY_BYTES, |it| it as usize),
            warn_only: stored.warn_only.unwrap_or_default(),
            unrestricted_queries: stored.unrestricted_queries.unwrap_or_default(),
            permissions: stored.permissions.unwrap_or_default().roles,
        }
    }
}

/// The stored settings after `changes`. Rejects changes that exceed a limit.
pub(super) fn merge(
    stored: Option<ModuleSettings>,
    changes: Option<&ModuleSettings>,
) -> Result<Option<ModuleSettings>, Rejection> {
    let Some(changes) = changes.cloned() else { return Ok(stored) };
    check(&changes)?;
    let stored = stored.unwrap_or_default();
    let budget = |changed: Option<u64>, stored| changed.or(stored).filter(|it| *it != 0);
    Ok(Some(ModuleSettings {
        config: changes.config.or(stored.config),
        fuel: budget(changes.fuel, stored.fuel),
        query_fuel: budget(changes.query_fuel, stored.query_fuel),
        memory_bytes: budget(changes.memory_bytes, stored.memory_bytes),
        warn_only: changes.warn_only.or(stored.warn_only),
        unrestricted_queries: changes.unrestricted_queries.or(stored.unrestricted_queries),
        permissions: changes.permissions.or(stored.permissions),
        mount: changes.mount.or(stored.mount).filter(|prefix| !prefix.is_empty()),
    }))
}

fn check(changes: &ModuleSettings) -> Result<(), Rejection> {
    mounts::check_prefix(changes.mount())?;
    let config_bytes = changes.config.as_ref().map(|it| it.len() as u64);
    let permission_bytes = changes.permissions.as_ref().map(|it| it.encoded_len() as u64);
    for (flag, unit, given, limit) in [
        ("--config", "bytes", config_bytes, MODULE_CONFIG_BYTES as u64),
        ("--fuel", "units", changes.fuel, MODULE_MAX_FUEL),
        ("--query-fuel", "units", changes.query_fuel, MODULE_MAX_QUERY_FUEL),
        ("--memory", "bytes", changes.memory_bytes, MODULE_MAX_MEMORY_BYTES as u64),
        ("--allow-role", "bytes", permission_bytes, MODULE_PERMISSION_BYTES as u64),
    ] {
        if let Some(given) = given.filter(|given| *given > limit) {
            let message = format!("{flag} has {given} {unit}, and the limit is {limit}");
            return Err(reject(INVALID_ARGUMENT, message));
        }
    }
    let mut permissions = changes.permissions.iter().flat_map(|it| &it.roles);
    if permissions.any(|it| it.role.is_empty()) {
        Err(reject(INVALID_ARGUMENT, "--allow-role needs the name of a role"))
    } else {
        Ok(())
    }
}

/// Rejects the changes that would have no effect on a module of interface version 1.
pub(super) fn check_for_version_1(changes: &ModuleSettings) -> Result<(), Rejection> {
    let ModuleSettings { config, fuel, query_fuel, memory_bytes, .. } = changes;
    if config.is_none() && fuel.or(*query_fuel).or(*memory_bytes).is_none() {
        return Ok(());
    }
    let message = "this module is built for version 1 of the module interface, which has no \
                   configuration and fixed budgets: build it with the current SDK";
    Err(reject(INVALID_ARGUMENT, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_fields_are_kept_and_zero_selects_the_default() {
        let (config, fuel) = (Some(Bytes::from_static(b"rules")), Some(7));
        let stored = ModuleSettings { config, fuel, query_fuel: Some(9), ..Default::default() };
        let changes = ModuleSettings { fuel: Some(0), warn_only: Some(true), ..Default::default() };
        let merged = merge(Some(stored), Some(&changes));
        let merged = Settings::of(merged.unwrap().as_ref());
        assert_eq!((&*merged.config, merged.warn_only), (&b"rules"[..], true));
        assert_eq!((merged.fuel, merged.query_fuel), (MODULE_DEFAULT_FUEL, 9));
        assert_eq!(merge(None, None), Ok(None), "a digest covers whether a slot has settings");
    }

    #[test]
    fn refusal_names_the_flag_the_figure_and_the_limit() {
        let changes = ModuleSettings { memory_bytes: Some(1 << 30), ..Default::default() };
        let message = merge(None, Some(&changes)).unwrap_err().message;
        assert_eq!(message, "instar: --memory has 1073741824 bytes, and the limit is 536870912");
    }
}
