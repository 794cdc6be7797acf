//! The modules of a cluster, for people and for programs.

use proto::instar::v1::{FailurePolicy, ModuleComponent, ModuleStatus, Modules};

use super::digest_name;
use super::json::{Object, array, base64, string};

/// Components that no module is made of.
fn waiting(modules: &Modules) -> impl Iterator<Item = &ModuleComponent> {
    modules
        .components
        .iter()
        .filter(|component| modules.modules.iter().all(|it| it.digest != component.digest))
}

fn version<'a>(modules: &'a Modules, digest: &[u8]) -> &'a str {
    let component = modules.components.iter().find(|it| it.digest == digest);
    component.map_or("", |it| it.version.as_str())
}

fn grants(module: &ModuleStatus) -> Vec<String> {
    module.grants.iter().map(|grant| String::from_utf8_lossy(grant).into_owned()).collect()
}

/// A failure policy as `--on-failure` takes it. A module without one behaves as under `disable`.
pub fn policy_name(policy: FailurePolicy) -> &'static str {
    match policy {
        FailurePolicy::Reject => "reject",
        FailurePolicy::Ignore => "ignore",
        FailurePolicy::Disable | FailurePolicy::Unspecified => "disable",
    }
}

pub fn text(modules: &Modules) -> String {
    let mut lines = Vec::new();
    for module in &modules.modules {
        if module.removing {
            lines.push(format!("{}  being removed", module.name));
            continue;
        }
        let state = if module.enabled { "active" } else { "disabled" };
        let grants = match module.grants.is_empty() {
            true => "no keys".to_owned(),
            false => grants(module).join(" "),
        };
        let (name, digest) = (&module.name, digest_name(&module.digest));
        let version = version(modules, &module.digest);
        lines.push(format!("{name} {version}  {digest}  {state}, granted {grants}"));
        match module.failure_policy() {
            FailurePolicy::Reject => {}
            FailurePolicy::Unspecified => lines.push(
                "  warning: no failure policy, so repeated failures disable it; see `instarctl doctor`".to_owned(),
            ),
            policy => lines.push(format!("  on failure: {}", policy_name(policy))),
        }
        if module.failures > 0 {
            let (failures, reason) = (module.failures, &module.last_failure);
            lines.push(format!("  failed {failures} times in a row: {reason}"));
        }
    }
    for component in waiting(modules) {
        let (ready, voters) = (component.ready_voters, component.voters);
        let state = match component.received_bytes < component.size_bytes {
            true => "incomplete".to_owned(),
            false => format!("not activated, ready on {ready} of {voters}"),
        };
        let (name, version) = (&component.name, &component.version);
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

/// What a module has answered, for whoever reads JSON: an answer that is JSON stands for itself, other text is a string, and
/// what is no text an object with it in base64.
pub fn json_of_answer(answer: &[u8]) -> String {
    match std::str::from_utf8(answer) {
        Ok(text) if serde_json::from_str::<serde_json::Value>(text).is_ok() => text.to_owned(),
        Ok(_) => string(answer),
        Err(_) => Object::new().raw("base64", base64(answer)).end(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_can_be_read_as_json() {
        for (answer, json) in [
            (&b"{\"id\":\"1\"}"[..], "{\"id\":\"1\"}"),
            (b"5", "5"),
            (b"", "\"\""),
            (b"no \"JSON\"", "\"no \\\"JSON\\\"\""),
            (b"\xff\x00", "{\"base64\":\"/wA=\"}"),
        ] {
            assert_eq!(json_of_answer(answer), json);
        }
    }
}
