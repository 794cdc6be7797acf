//! Finds stored grants and rules of modules whose prefixes cannot match what their authors meant.
//! The server refuses such prefixes only in new settings.

use instar_doctor::Finding;
use proto::instar::v1::ModuleStatus;
use serde_json::Value;

pub fn check(module: &ModuleStatus) -> Vec<Finding> {
    let grants = module.grants.iter().map(|grant| String::from_utf8_lossy(grant).into_owned());
    let mut prefixes = Vec::from_iter(grants);
    let config = module.settings.as_ref().and_then(|it| it.config.as_deref()).unwrap_or_default();
    // A module of your own may have any format.
    if let Ok(config) = serde_saphyr::from_slice::<Value>(config) {
        collect(&config, false, &mut prefixes);
    }
    let problem = |mistake| {
        Finding::Problem(
            format!("module {}: {mistake}", module.name),
            "the rule or grant does not cover the keys that were meant: correct it with `instarctl \
             module configure` or `module activate --grant`, and check the keys that were written meanwhile",
        )
    };
    prefixes.iter().filter_map(|prefix| proto::prefix_mistake(prefix)).map(problem).collect()
}

/// Collects the strings of all settings that have "prefix" in their names.
fn collect(value: &Value, is_prefix: bool, found: &mut Vec<String>) {
    match value {
        Value::String(text) if is_prefix => found.push(text.clone()),
        Value::Array(items) => items.iter().for_each(|item| collect(item, is_prefix, found)),
        Value::Object(fields) => {
            fields.iter().for_each(|(name, field)| collect(field, name.contains("prefix"), found));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use proto::instar::v1::ModuleSettings;

    use super::*;

    #[test]
    fn stored_grant_and_rule_are_reported() {
        let config = Some("rules: [{prefix: /a/*, cel: 2 *}, {prefix: /b/}]".into());
        let settings = Some(ModuleSettings { config, ..Default::default() });
        let module = ModuleStatus { grants: vec!["/c/ ".into()], settings, ..Default::default() };
        let lines = Vec::from_iter(check(&module).iter().map(|it| format!("{it:?}")));
        assert!(
            lines.len() == 2 && lines[0].contains("/c/") && lines[1].contains("/a/*"),
            "{lines:?}"
        );
    }
}
