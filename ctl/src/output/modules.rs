//! Text and JSON output for modules.

use instar_config::logging::one_line;
use instar_config::logging::shell_word;
use proto::instar::v1::{
    FailurePolicy, MissedReactions, ModuleComponent, ModulePermission, ModuleSettings,
    ModuleStatus, Modules,
};

use super::json_object::{Object, array, base64, string};
use super::{digest_name, module_usage};

/// Uploaded components that no module uses.
fn waiting(modules: &Modules) -> impl Iterator<Item = &ModuleComponent> {
    modules
        .components
        .iter()
        .filter(|component| modules.modules.iter().all(|it| it.digest != component.digest))
}

/// Names a version of a module, as in `counter 1.0.0 (sha256:…)`.
pub fn module_label(modules: &Modules, name: &str, digest: &[u8]) -> String {
    format!("{name} {} ({})", version(modules, digest), digest_name(digest))
}

fn version<'a>(modules: &'a Modules, digest: &[u8]) -> &'a str {
    let component = modules.components.iter().find(|it| it.digest == digest);
    component.map_or("", |it| it.version.as_str())
}

fn grants(module: &ModuleStatus) -> Vec<String> {
    module.grants.iter().map(|grant| String::from_utf8_lossy(grant).into_owned()).collect()
}

/// Formats a policy as `--on-failure` accepts it. A module without a policy behaves as with
/// `disable`.
pub fn policy_name(policy: FailurePolicy) -> &'static str {
    match policy {
        FailurePolicy::Reject => "reject",
        FailurePolicy::Ignore => "ignore",
        FailurePolicy::Disable | FailurePolicy::Unspecified => "disable",
    }
}

/// A budget that the operator has set. 0 selects the default.
fn chosen(budget: Option<u64>) -> Option<u64> {
    budget.filter(|budget| *budget != 0)
}

fn size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

fn roles(settings: &ModuleSettings) -> impl Iterator<Item = &ModulePermission> {
    settings.permissions.iter().flat_map(|permissions| &permissions.roles)
}

/// The lines for the settings that differ from the defaults. The configuration may be long, so only
/// its size is shown.
fn settings_text(settings: &ModuleSettings) -> Vec<String> {
    let config_bytes = chosen(Some(settings.config().len() as u64));
    let chosen = [
        config_bytes.map(|bytes| format!("config of {}", size(bytes))),
        chosen(settings.fuel).map(|fuel| format!("fuel {fuel}")),
        chosen(settings.query_fuel).map(|fuel| format!("query fuel {fuel}")),
        chosen(settings.memory_bytes).map(|bytes| format!("memory {}", size(bytes))),
        settings.warn_only().then(|| "warn only".to_owned()),
        settings.unrestricted_queries().then(|| "unrestricted queries".to_owned()),
    ];
    let role = |it: &ModulePermission| {
        if it.procedures.is_empty() {
            it.role.clone()
        } else {
            format!("{} ({})", it.role, it.procedures.join(", "))
        }
    };
    let lists: [(_, Vec<_>); 3] = [
        ("mount", settings.mount.iter().cloned().collect()),
        ("settings", chosen.into_iter().flatten().collect()),
        ("allowed roles", roles(settings).map(role).collect()),
    ];
    let lists = lists.into_iter().filter(|(_, items)| !items.is_empty());
    lists.map(|(label, items)| format!("  {label}: {}", items.join(", "))).collect()
}

/// A budget is `null` if it has its default, which depends on the module and on the server.
fn settings_json(settings: &ModuleSettings) -> String {
    let budget = |budget| chosen(budget).map_or_else(|| "null".to_owned(), |it| it.to_string());
    let role = |it: &ModulePermission| {
        let procedures = it.procedures.iter().map(|name| string(name.as_bytes())).collect();
        Object::new().quoted("role", &it.role).raw("procedures", array(procedures)).end()
    };
    Object::new()
        .raw("config_bytes", settings.config().len())
        .raw("fuel", budget(settings.fuel))
        .raw("query_fuel", budget(settings.query_fuel))
        .raw("memory_bytes", budget(settings.memory_bytes))
        .raw("warn_only", settings.warn_only())
        .raw("unrestricted_queries", settings.unrestricted_queries())
        .raw("permissions", array(roles(settings).map(role).collect()))
        .quoted("mount", settings.mount())
        .end()
}

pub fn text(modules: &Modules) -> String {
    let mut lines = Vec::new();
    for module in &modules.modules {
        if module.removing {
            lines.push(format!("{}  being removed", module.name));
            continue;
        }
        let state = if module.enabled { "active" } else { "disabled" };
        let grants = if module.grants.is_empty() {
            "no keys".to_owned()
        } else if module.grants.iter().any(|grant| grant.is_empty()) {
            "all keys".to_owned()
        } else {
            grants(module).join(" ")
        };
        let name = &module.name;
        let digest = digest_name(&module.digest);
        let version = version(modules, &module.digest);
        lines.push(format!("{name} {version}  {digest}  {state}, granted {grants}"));
        match module.failure_policy() {
            FailurePolicy::Reject => {}
            FailurePolicy::Unspecified => lines.push(
                "  warning: no failure policy, so repeated failures disable it; see `instarctl doctor`".to_owned(),
            ),
            policy => lines.push(format!("  on failure: {}", policy_name(policy))),
        }
        lines.extend(module.settings.iter().flat_map(settings_text));
        if module.failures > 0 {
            let failures = module.failures;
            let reason = &module.last_failure;
            lines.push(format!("  failed {failures} times in a row: {reason}"));
        }
        if let Some(missed) = &module.missed_reactions {
            lines.push(format!(
                "  {missed}; clear this with `instarctl module acknowledge {}`",
                shell_word(name)
            ));
        }
        if module.activating {
            lines.push("  activation hook: running".to_owned());
        } else if !module.activation_failure.is_empty() {
            let reason = one_line(&module.activation_failure);
            lines.push(format!(
                "  activation hook: stopped, until the module is activated again: {reason}"
            ));
        }
        lines.extend(module.usage.iter().flat_map(module_usage::text));
    }
    for component in waiting(modules) {
        let ready = component.ready_voters;
        let voters = component.voters;
        let state = if component.received_bytes < component.size_bytes {
            "incomplete".to_owned()
        } else {
            format!("not activated, ready on {ready} of {voters}")
        };
        let name = &component.name;
        let version = &component.version;
        lines.push(format!("{name} {version}  {}  {state}", digest_name(&component.digest)));
        if !component.refusal.is_empty() {
            lines.push(format!("  {}", component.refusal));
        }
    }
    if lines.is_empty() {
        lines.push("no modules".to_owned());
    }
    super::joined(&lines)
}

fn missed_json(missed: Option<&MissedReactions>) -> String {
    let Some(missed) = missed else { return "null".to_owned() };
    Object::new()
        .raw("count", missed.count)
        .raw("first_revision", missed.first_revision)
        .raw("last_revision", missed.last_revision)
        .quoted("reason", &missed.reason)
        .end()
}

pub fn json(modules: &Modules) -> String {
    let module = |module: &ModuleStatus| {
        let grants = grants(module).iter().map(|grant| string(grant.as_bytes())).collect();
        Object::new()
            .quoted("name", &module.name)
            .quoted("version", version(modules, &module.digest))
            .quoted("digest", &digest_name(&module.digest))
            .raw("enabled", module.enabled)
            .raw("grants", array(grants))
            .raw("failures", module.failures)
            .quoted("last_failure", &module.last_failure)
            .raw("removing", module.removing)
            .quoted("failure_policy", policy_name(module.failure_policy()))
            .raw("disabled_by_failures", module.disabled_by_failures)
            .raw("settings", settings_json(&module.settings.clone().unwrap_or_default()))
            .quoted("settings_version", &module.settings_version)
            .raw("activating", module.activating)
            .quoted("activation_failure", &module.activation_failure)
            .raw("missed_reactions", missed_json(module.missed_reactions.as_ref()))
            .raw("usage", module_usage::json(module.usage.as_ref()))
            .end()
    };
    let component = |component: &ModuleComponent| {
        Object::new()
            .quoted("name", &component.name)
            .quoted("version", &component.version)
            .quoted("digest", &digest_name(&component.digest))
            .raw("size_bytes", component.size_bytes)
            .raw("received_bytes", component.received_bytes)
            .raw("ready_voters", component.ready_voters)
            .raw("voters", component.voters)
            .quoted("refusal", &component.refusal)
            .end()
    };
    Object::new()
        .raw("modules", array(modules.modules.iter().map(module).collect()))
        .raw("components", array(modules.components.iter().map(component).collect()))
        .end()
}

/// Formats a procedure's result as JSON. Valid JSON is printed as is, other text as a string, and
/// binary data as `{"base64": …}`.
pub fn result_json(result: &[u8]) -> String {
    match std::str::from_utf8(result) {
        Ok(text) if serde_json::from_str::<serde_json::Value>(text).is_ok() => text.to_owned(),
        Ok(_) => string(result),
        Err(_) => Object::new().raw("base64", base64(result)).end(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_listed_without_the_configuration() {
        let role = |role: &str, procedures: &[&str]| ModulePermission {
            role: role.to_owned(),
            procedures: procedures.iter().map(|name| (*name).to_owned()).collect(),
        };
        let roles = vec![role("apps", &["take", "peek"]), role("ops", &[])];
        let settings = ModuleSettings {
            config: Some("secret: 1".into()),
            fuel: Some(0),
            memory_bytes: Some(128 << 20),
            warn_only: Some(true),
            permissions: Some(proto::instar::v1::ModulePermissions { roles }),
            ..ModuleSettings::default()
        };
        let expected = [
            "  settings: config of 9 bytes, memory 128 MiB, warn only",
            "  allowed roles: apps (take, peek), ops",
        ];
        assert_eq!(settings_text(&settings), expected);
        assert!(settings_text(&ModuleSettings::default()).is_empty());
        let json: serde_json::Value = serde_json::from_str(&settings_json(&settings)).unwrap();
        assert_eq!((&json["config_bytes"], &json["fuel"]), (&9.into(), &().into()));
        assert_eq!(json["permissions"][0]["procedures"][1], "peek");
    }

    #[test]
    fn any_result_is_valid_json() {
        for (result, json) in [
            (&b"{\"id\":\"1\"}"[..], "{\"id\":\"1\"}"),
            (b"5", "5"),
            (b"", "\"\""),
            (b"no \"JSON\"", "\"no \\\"JSON\\\"\""),
            (b"\xff\x00", "{\"base64\":\"/wA=\"}"),
        ] {
            assert_eq!(result_json(result), json);
        }
    }
}
