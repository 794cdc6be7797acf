//! The flags that choose a module's grants, failure policy and settings.

use bytes::Bytes;
use proto::instar::v1 as pb;

use super::config_files::ConfigFiles;
use crate::command_line::Invocation;
use crate::commands::support::size::parse_size;
use crate::failure::Failure;
use crate::output::policy_name;

/// The key prefixes of `--grant`. An empty value is more likely an unset shell variable than a
/// request to grant every key.
pub(super) fn grants(invocation: &Invocation) -> Result<Vec<Bytes>, Failure> {
    let prefixes = invocation.list("grant");
    if prefixes.is_empty() && invocation.is_given("grant") {
        let hint = r#"name a prefix such as /config/, or use --grant '""' to grant all keys"#;
        return Err(Failure::arguments("--grant is empty").with_hint(hint));
    }
    Ok(prefixes.into_iter().map(Bytes::from).collect())
}

/// The version of `--if-settings-version`. An empty one may be an unset shell variable.
pub(super) fn expected_version(invocation: &Invocation) -> Result<Option<String>, Failure> {
    let flag = "if-settings-version";
    match invocation.is_given(flag).then(|| invocation.text(flag)) {
        Some(version) if version.is_empty() => {
            Err(Failure::arguments(format!("--{flag} is empty")))
        }
        version => Ok(version),
    }
}

pub(super) fn policy(invocation: &Invocation) -> Result<pb::FailurePolicy, Failure> {
    use pb::FailurePolicy::{Disable, Ignore, Reject, Unspecified};
    let name = invocation.text("on-failure");
    if name.is_empty() {
        return Ok(Unspecified);
    }
    let policy = [Reject, Ignore, Disable].into_iter().find(|policy| policy_name(*policy) == name);
    policy.ok_or_else(|| {
        Failure::arguments(format!(
            "invalid --on-failure {name:?}: expected reject, ignore or disable"
        ))
    })
}

/// The settings that the flags change, or `None` if they change none.
pub(super) fn changes(invocation: &Invocation) -> Result<Option<pb::ModuleSettings>, Failure> {
    let text = |name| invocation.is_given(name).then(|| invocation.text(name));
    let number = |name| invocation.is_given(name).then(|| invocation.unsigned(name));
    let switch = |name| invocation.is_given(name).then(|| invocation.flag(name));
    let settings = pb::ModuleSettings {
        config: ConfigFiles::of(invocation)?.map(|files| files.read()).transpose()?,
        fuel: number("fuel"),
        query_fuel: number("query-fuel"),
        memory_bytes: text("memory").map(|size| parse_size("memory", &size)).transpose()?,
        warn_only: switch("warn-only"),
        unrestricted_queries: switch("unrestricted-queries"),
        permissions: permissions(&invocation.list("allow-role"), invocation.flag("root-only"))?,
        mount: mount(text("mount"), invocation.flag("unmount"))?,
    };
    Ok((settings != pb::ModuleSettings::default()).then_some(settings))
}

/// An empty `--mount` is an error, because it may be an unset shell variable.
fn mount(prefix: Option<String>, unmounts: bool) -> Result<Option<String>, Failure> {
    match prefix {
        None => Ok(unmounts.then(String::new)),
        Some(_) if unmounts => Err(Failure::arguments("--unmount cannot be combined with --mount")),
        Some(prefix) if prefix.ends_with('/') => Ok(Some(prefix)),
        Some(prefix) => Err(Failure::arguments(format!("invalid --mount {prefix:?}"))
            .with_hint("name a prefix that ends with a slash, such as /rpc/queue/")),
    }
}

/// Combines the values of `--allow-role` into one permission per role.
fn permissions(
    allowed: &[String],
    is_root_only: bool,
) -> Result<Option<pb::ModulePermissions>, Failure> {
    if is_root_only && !allowed.is_empty() {
        return Err(Failure::arguments("--root-only cannot be combined with --allow-role"));
    }
    let mut roles: Vec<pb::ModulePermission> = Vec::new();
    for text in allowed {
        let next = parse_permission(text)?;
        match roles.iter_mut().find(|it| it.role == next.role) {
            None => roles.push(next),
            // An empty list means all procedures.
            Some(same) if same.procedures.is_empty() || next.procedures.is_empty() => {
                same.procedures.clear();
            }
            Some(same) => same.procedures.extend(next.procedures),
        }
    }
    Ok((is_root_only || !roles.is_empty()).then_some(pb::ModulePermissions { roles }))
}

/// Parses `ROLE[:PROCEDURE,…]`. The last colon separates the two, so `system:apps:*` names a role
/// that contains one. An empty list is an error, because it may be an unset shell variable.
fn parse_permission(text: &str) -> Result<pb::ModulePermission, Failure> {
    let (role, procedures) = text.rsplit_once(':').unwrap_or((text, "*"));
    let mut procedures: Vec<String> = procedures.split(',').map(str::to_owned).collect();
    if role.is_empty() || role.contains(',') || procedures.iter().any(String::is_empty) {
        let message = format!("invalid --allow-role {text:?}: expected ROLE or ROLE:PROC1,PROC2");
        return Err(Failure::arguments(message).with_hint("repeat the flag for each role"));
    }
    if procedures.iter().any(|procedure| procedure == "*") {
        procedures.clear();
    }
    Ok(pb::ModulePermission { role: role.to_owned(), procedures })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(allowed: &[&str]) -> Result<Vec<String>, Failure> {
        let allowed: Vec<String> = allowed.iter().map(|it| (*it).to_owned()).collect();
        let roles = permissions(&allowed, false)?.unwrap_or_default().roles;
        Ok(roles.iter().map(|it| format!("{}={}", it.role, it.procedures.join("+"))).collect())
    }

    #[test]
    fn permissions_are_combined_per_role() {
        let allowed = ["apps:take,peek", "ops", "apps:give", "ops:take", "system:nodes:*"];
        assert_eq!(parsed(&allowed).unwrap(), ["apps=take+peek+give", "ops=", "system:nodes="]);
        for text in ["", ":take", "apps:", "apps:take,", "apps,ops"] {
            assert!(parsed(&[text]).is_err(), "{text}");
        }
    }

    #[test]
    fn root_only_clears_the_permissions() {
        assert_eq!(permissions(&[], false), Ok(None));
        assert_eq!(permissions(&[], true), Ok(Some(pb::ModulePermissions::default())));
        assert!(permissions(&["apps".to_owned()], true).is_err());
    }
}
