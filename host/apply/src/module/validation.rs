//! Checks a module's settings and grants before they are proposed.
//!
//! One member decides this, outside the log, so none of it is part of an execution environment.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{ComponentRegistry, Module, QueryError, Rejection};
use instar_storage::View;
use proto::instar::v1::ModuleSettings;
use serde::Deserialize;

use super::active::environment_of;
use super::commands::module_slot;
use super::query::ask;
use super::settings::{self, Settings};
use crate::command::{INVALID_ARGUMENT, reject};
use crate::limits::MODULE_DEFAULT_FUEL;

/// The query in which a module lists the prefixes of its configuration. `init` cannot check them:
/// it does not know the grants, and is not run again when they change.
pub(super) const PREFIXES_QUERY: &str = "instar.prefixes";

/// The query in which a module lists its procedures and says whether it has an activation hook.
const DESCRIBE_QUERY: &str = "instar.describe";

/// The results of the checks that the module's activation needs.
#[derive(Debug, Default, Deserialize)]
pub struct Checked {
    #[serde(default, rename = "on_activate")]
    pub has_activation_hook: bool,
}

#[derive(Deserialize)]
pub(super) struct Prefix {
    /// The name of the setting in the module's configuration that has this prefix, for error messages.
    setting: String,
    pub prefix: String,
    /// Whether the module needs all keys under it. Otherwise some are enough.
    #[serde(default)]
    whole: bool,
    /// Whether all keys under it are the module's own.
    #[serde(default)]
    pub written: bool,
}

/// The settings to check.
pub enum NewSettings {
    /// Changes to the stored ones.
    Changed(Option<ModuleSettings>),
    /// Those that a rollback puts in their place.
    Restored(Option<ModuleSettings>),
}

/// Runs `init` on the new settings before they are proposed, so that an `init` that fails or never ends does not
/// block every member. Also checks the configuration against the grants. Blocks while the module runs.
///
/// # Errors
/// [`QueryError::Rejected`] if the settings are invalid or the module rejects them.
pub fn check_module_settings(
    view: &Arc<View>,
    registry: &ComponentRegistry,
    module: &Module,
    new: &NewSettings,
    grants: &[Bytes],
) -> Result<Checked, QueryError> {
    let description = module.description();
    let (stored, changes) = match new {
        NewSettings::Changed(changes) => {
            let slot = module_slot(&**view, &description.name)?.unwrap_or_default();
            for grant in grants.iter().filter(|grant| !slot.prefixes.contains(grant)) {
                check_spelling("--grant", &String::from_utf8_lossy(grant))?;
            }
            (slot.settings, changes.as_ref())
        }
        NewSettings::Restored(settings) => (settings.clone(), None),
    };
    if description.interface == 1
        && let Some(changes) = changes
    {
        settings::check_for_version_1(changes)?;
    }
    let config = changes.and_then(|it| it.config.as_ref());
    let has_new_config =
        config.is_some() && config != stored.as_ref().and_then(|it| it.config.as_ref());
    let environment = environment_of(&**view)?;
    let settings = Settings::of(settings::merge(stored, changes)?.as_ref());
    let code = module.configure(&settings.config, settings.memory_bytes, environment)?;

    let prefixes: Vec<Prefix> =
        ask(view, registry, &code, grants, PREFIXES_QUERY, 0, MODULE_DEFAULT_FUEL)?
            .unwrap_or_default();
    if has_new_config {
        prefixes.iter().try_for_each(|it| check_spelling(&it.setting, &it.prefix))?;
    }
    prefixes.iter().try_for_each(|prefix| check_prefix(&description.name, prefix, grants))?;
    let checked = ask(view, registry, &code, grants, DESCRIBE_QUERY, 0, MODULE_DEFAULT_FUEL)?;
    Ok(checked.unwrap_or_default())
}

/// Only for new settings: stored ones must not block an upgrade of their module.
fn check_spelling(setting: &str, prefix: &str) -> Result<(), Rejection> {
    let refuse = |mistake| Err(reject(INVALID_ARGUMENT, format!("{setting:.100}: {mistake}")));
    proto::prefix_mistake(prefix).map_or(Ok(()), refuse)
}

fn check_prefix(module: &str, needed: &Prefix, grants: &[Bytes]) -> Result<(), Rejection> {
    let Prefix { setting, prefix, whole, .. } = needed;
    let suffices = |grant: &Bytes| {
        prefix.as_bytes().starts_with(grant) || (!whole && grant.starts_with(prefix.as_bytes()))
    };
    if grants.iter().any(suffices) {
        return Ok(());
    }
    let quoted = |text: &str| format!("{:?}", format!("{text:.100}"));
    let grants: Vec<_> = grants.iter().map(|it| quoted(&String::from_utf8_lossy(it))).collect();
    let grants = if grants.is_empty() { "no keys".to_owned() } else { grants.join(", ") };
    let message = format!(
        "{setting:.100}: the prefix {} is not under a grant, so it would have no effect; the \
         module {module:?} is granted {grants}: correct the prefix, or add it with --grant",
        quoted(prefix)
    );
    Err(reject(INVALID_ARGUMENT, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_must_overlap_a_grant_or_lie_under_one() {
        let grants = [Bytes::from_static(b"/a/"), Bytes::from_static(b"/config/")];
        let check = |prefix: &str, whole| {
            let needed =
                Prefix { setting: "rules[0]".into(), prefix: prefix.into(), whole, written: false };
            check_prefix("m", &needed, &grants).is_ok()
        };
        for (prefix, expected) in [
            ("/config/", [true, true]),
            ("/config/x", [true, true]),
            ("/config", [true, false]),
            ("", [true, false]),
            ("/confg/", [false, false]),
        ] {
            assert_eq!([false, true].map(|whole| check(prefix, whole)), expected, "{prefix}");
        }
    }
}
