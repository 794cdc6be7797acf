//! `upgrade status` and `finalise`: say what an upgrade waits for, and start its steps now.

use instar_config::PRODUCT_VERSION;
use instar_config::logging::one_line;
use instar_config::machine_library::is_older;
use proto::instar::v1 as pb;
use proto::member_label;

use crate::command_line::Invocation;
use crate::commands::{connect, no_arguments, rpc};
use crate::failure::Failure;
use crate::output::{Format, Object, array, joined, line};

type Renderer = fn(&pb::UpgradeStatus) -> String;

pub async fn status(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let render = renderer(output.format)?;
    let status = rpc!(client, Read, upgrade.status(pb::UpgradeStatusRequest {}))?;
    line(render(&status))?;
    if let Some(warning) = warning(&status) {
        err_line!("Warning: {warning}");
    }
    Ok(())
}

pub async fn finalise(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    // Validate the format first, because the request cannot be undone.
    let render = renderer(output.format)?;
    let status = rpc!(client, Never, upgrade.finalise(pb::FinaliseUpgradeRequest {}))?;
    if let Some(warning) = warning(&status) {
        return Err(Failure::error(format!("the upgrade is not finalised: {warning}")));
    }
    line(render(&status))
}

/// A member of the previous release reports the cluster as finalised, in the newest environment it knows.
fn warning(status: &pb::UpgradeStatus) -> Option<String> {
    // A member lists its environments from the oldest to the newest.
    let is_newer = |member: &&pb::UpgradeMember| {
        member.environments.iter().rev().skip(1).any(|name| *name == status.newest)
    };
    let newer = member_label(status.members.iter().find(is_newer)?);
    Some(format!(
        "{newer} runs a newer release than the member that answered. Upgrade all members, or ask an \
         upgraded one."
    ))
}

/// Whether the upgrade to this release, or to a later one, is complete.
fn is_complete(status: &pb::UpgradeStatus) -> bool {
    let is_behind = |it: &pb::UpgradeMember| it.reachable && is_older(&it.version, PRODUCT_VERSION);
    status.finalised && status.wait.is_none() && !status.members.iter().any(is_behind)
}

fn renderer(format: Format) -> Result<Renderer, Failure> {
    match format {
        Format::Simple => Ok(text),
        Format::Json => Ok(json),
        other => Err(other.unsupported()),
    }
}

fn uploads(member: &pb::UpgradeMember) -> &'static str {
    match member.uploads() {
        pb::Uploads::Unknown => "unknown",
        pb::Uploads::Denied => "denied",
        pb::Uploads::Loopback => "loopback",
        pb::Uploads::Allowed => "allowed",
    }
}

fn text(status: &pb::UpgradeStatus) -> String {
    let pb::UpgradeStatus { environment, newest, finalised, members, .. } = status;
    let mut lines = vec![if *finalised {
        format!("environment: {environment}, finalised")
    } else {
        format!("environment: {environment}, not finalised (newest: {newest})")
    }];
    for member in members {
        let state = match member.obstacle.as_str() {
            "" => format!("has {newest}, on {}, uploads {}", member.architecture, uploads(member)),
            obstacle => obstacle.to_owned(),
        };
        lines.push(format!("  {} {state}", member_label(member)));
    }
    lines.extend(status.outdated.iter().map(|it| one_line(&it.to_string()).to_string()));
    if *finalised && status.wait.is_some() {
        lines.push("The previous release can no longer run this cluster.".to_owned());
    }
    match &status.wait {
        Some(wait) => lines.push(format!("The upgrade waits for {}.", one_line(&wait.detail))),
        None if is_complete(status) => lines.push("The upgrade is complete.".to_owned()),
        None => {}
    }
    joined(&lines)
}

fn json(status: &pb::UpgradeStatus) -> String {
    let member = |member: &pb::UpgradeMember| {
        let names =
            member.environments.iter().map(|name| serde_json::Value::from(&**name).to_string());
        Object::new()
            .raw("id", member.id)
            .quoted("name", &member.name)
            .raw("reachable", member.reachable)
            .raw("environments", array(names.collect()))
            .quoted("architecture", &member.architecture)
            .quoted("uploads", uploads(member))
            .quoted("obstacle", &member.obstacle)
            .quoted("version", &member.version)
            .quoted("commit", &member.commit)
            .end()
    };
    let outdated = |component: &pb::OutdatedComponent| {
        Object::new()
            .quoted("name", &component.name)
            .quoted("version", &component.version)
            .quoted("reason", &component.reason)
            .end()
    };
    let wait = status.wait.as_ref();
    Object::new()
        .quoted("environment", &status.environment)
        .quoted("newest", &status.newest)
        .raw("finalised", status.finalised)
        .raw("complete", is_complete(status))
        .quoted("waits_for", &wait.map(|it| it.reason().label()).unwrap_or_default())
        .quoted("detail", wait.map_or("", |it| &it.detail))
        .raw("outdated", array(status.outdated.iter().map(outdated).collect()))
        .quoted("architecture", &status.architecture)
        .raw("members", array(status.members.iter().map(member).collect()))
        .end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_is_not_complete_while_a_member_runs_the_previous_release() {
        let ends = |version: &str| {
            let member = pb::UpgradeMember {
                version: version.into(),
                reachable: true,
                ..Default::default()
            };
            let members = vec![member];
            text(&pb::UpgradeStatus { finalised: true, members, ..Default::default() })
        };
        assert!(ends(PRODUCT_VERSION).contains("is complete"));
        assert!(!ends("0.7.0").contains("is complete"));
    }

    #[test]
    fn answer_of_an_older_member_comes_with_a_warning() {
        let member = |name: &str, environments: &[&str]| pb::UpgradeMember {
            name: name.into(),
            environments: environments.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        let members = vec![member("old", &["7", "8"]), member("upgraded", &["7", "8", "9"])];
        let from_old = pb::UpgradeStatus { newest: "8".into(), members, ..Default::default() };
        assert!(warning(&from_old).is_some_and(|text| text.contains("upgraded")));
        assert_eq!(warning(&pb::UpgradeStatus { newest: "9".into(), ..from_old }), None);
    }
}
