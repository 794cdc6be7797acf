//! The checks that apply only to Instar: the members' versions, upgrade status, upload settings,
//! the state machine and modules.

use instar_config::limits::{MODULE_FAILURES, MODULE_REQUEST_TABLE_BYTES};
use instar_config::logging::one_line;
use instar_config::machine_library;
use proto::instar::v1 as pb;
use proto::instar::v1::outdated_component::Kind;
use proto::instar::v1::upgrade_wait::Reason;
use proto::{member_label, upload_disagreement};

use crate::load::size;
use crate::{CheckError, Finding, failed, not_checked, settings};

/// Checks the responses to Upgrade.Status, Machine.List and Module.List. `None` means that the
/// server lacks the service.
pub fn components<E: CheckError>(
    status: Result<Option<pb::UpgradeStatus>, E>,
    machines: Result<Option<pb::Machines>, E>,
    modules: Result<Option<pb::Modules>, E>,
) -> Vec<Finding> {
    let members = status.iter().flatten().flat_map(|it| it.members.clone()).collect::<Vec<_>>();
    let mut found = versions(&members);
    found.extend(start_flags(&members));
    found.extend(settings::retentions(&members));
    found.extend(members.iter().filter_map(foreign_call));
    let outdated = status.iter().flatten().flat_map(|it| it.outdated.clone()).collect::<Vec<_>>();
    let is_probation_timed = status.iter().flatten().any(|it| it.has_machine_on_probation);
    found.extend(findings("the upgrade", status, upgrade));
    let active = |it: &pb::Machines| {
        let is_outdated = outdated.iter().any(|outdated| outdated.digest == it.active);
        let machine = machine(it, &members).filter(|_| !is_outdated);
        machine.into_iter().chain(life_cycle(it, is_probation_timed)).collect()
    };
    found.extend(findings("the state machine", machines, active));
    let each = |listed: &pb::Modules| listed.modules.iter().flat_map(module).collect();
    found.extend(findings("modules", modules, each));
    found
}

fn findings<T>(
    subject: &str,
    response: Result<Option<T>, impl CheckError>,
    evaluate: impl Fn(&T) -> Vec<Finding>,
) -> Vec<Finding> {
    match response {
        Ok(served) => served.iter().flat_map(evaluate).collect(),
        Err(why) => vec![failed(subject, why)],
    }
}

/// Different versions are not a problem: they are normal during an upgrade.
fn versions(members: &[pb::UpgradeMember]) -> Vec<Finding> {
    let runs = |member: &pb::UpgradeMember| {
        let pb::UpgradeMember { version, commit, .. } = member;
        Finding::Ok(format!(
            "member {} runs Instar {version}, commit {commit}",
            member_label(member)
        ))
    };
    members.iter().filter(|member| !member.version.is_empty()).map(runs).collect()
}

/// Flags that would do harm at a later start of a member.
fn start_flags(members: &[pb::UpgradeMember]) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in members {
        let Some(flags) = &member.start_flags else { continue };
        let name = member_label(member);
        found.extend(flags.unsafe_settings.iter().map(|problem| {
            Finding::Problem(
                format!("member {name} has an unsafe setting: {}", one_line(problem)),
                "correct the setting and restart the member: it runs only because it has data, and \
                 will not start if it loses its disk",
            )
        }));
        if flags.forces_new_cluster {
            found.push(Finding::Problem(
                format!("member {name} still runs with --force-new-cluster"),
                "remove the flag and restart the member: if it starts with the flag while the \
                 other members are down, it removes them from the cluster",
            ));
        }
        if !flags.unlisted_voters.is_empty() {
            let voters = flags.unlisted_voters.join(", ");
            found.push(Finding::Problem(
                format!("the --initial-cluster of member {name} lacks the voters {voters}"),
                "list all voters in that flag, and restart the member: if it loses its data, it \
                 can contact only the members in that list",
            ));
        }
    }
    found
}

fn foreign_call(member: &pb::UpgradeMember) -> Option<Finding> {
    let (name, call) = (member_label(member), one_line(&member.foreign_call));
    (!call.is_empty()).then(|| {
        Finding::Problem(
            format!("another cluster expects one of its members at the address of {name}: {call}"),
            "if both clusters serve requests, clients may write to either one: stop the members \
             whose history you do not want",
        )
    })
}

fn upgrade(status: &pb::UpgradeStatus) -> Vec<Finding> {
    let pb::UpgradeStatus { environment, members, .. } = status;
    let mut found = vec![match &status.wait {
        Some(wait) => waiting(wait),
        None => Finding::Ok(format!("the upgrade to {environment} is finalised")),
    }];
    found.extend(status.outdated.iter().map(outdated));
    let advice = "set the same --machine-upgrades on all members";
    found.extend(upload_disagreement(members).map(|summary| Finding::Problem(summary, advice)));
    found
}

/// Other checks report a member that is down, an alarm, and an operator's probation.
fn waiting(wait: &pb::UpgradeWait) -> Finding {
    let summary = format!("the upgrade waits for {}", one_line(&wait.detail));
    match wait.reason() {
        Reason::Hold => Finding::Problem(
            summary,
            "this release's fixes are off until then: finalise once you are sure that you will not \
             roll the binary back",
        ),
        Reason::Space | Reason::Component => {
            Finding::Problem(summary, "the upgrade goes on by itself once that is resolved")
        }
        Reason::Step
        | Reason::Members
        | Reason::Alarm
        | Reason::Delay
        | Reason::Probation
        | Reason::Operator => Finding::Ok(summary),
    }
}

fn outdated(component: &pb::OutdatedComponent) -> Finding {
    let mut summary = component.to_string();
    if component.kind() == Kind::StandardModule {
        summary += &format!(". `{}` updates and enables it", install_command(component));
    }
    let summary = one_line(&summary).to_string();
    let advice = match component.kind() {
        // It runs no code.
        _ if component.is_disabled => return Finding::Ok(summary),
        Kind::BuiltInMachine => {
            "once the cause is resolved, run `instarctl machine deploy --built-in`"
        }
        Kind::OtherMachine => {
            "it lacks the fixes of later versions. For the example 1.1, run `cargo xtask machines` in a \
             clone, and `instarctl machine deploy` with the new file. For a 1.0 without changes of your \
             own, run `instarctl machine deploy --built-in`"
        }
        Kind::StandardModule => {
            "once the cause is resolved, run that command: the module keeps its data and settings"
        }
        Kind::Version1Module => {
            "while it is enabled, entries that involve any module are not batched: build it with the \
             current SDK, and run `instarctl module deploy`"
        }
    };
    Finding::Problem(summary, advice)
}

fn install_command(
    pb::OutdatedComponent { name, standard_name, .. }: &pb::OutdatedComponent,
) -> String {
    let name = instar_config::logging::shell_word(name);
    match standard_name.as_str() {
        "" => format!("instarctl module install STANDARD_MODULE --as {name}"),
        standard if standard == name => format!("instarctl module install {name}"),
        standard => format!("instarctl module install {standard} --as {name}"),
    }
}

/// Compares a state machine that is built on the library with the members' own.
fn machine(machines: &pb::Machines, members: &[pb::UpgradeMember]) -> Option<Finding> {
    let active = machines.components.iter().find(|it| it.digest == machines.active)?;
    let pb::Component { name, version, .. } = active;
    // Until all members have the new library's interface, none could run the advised build.
    let built_in = members.first().map_or("", |member| &member.built_in_machine);
    let is_shared = members.iter().all(|member| member.built_in_machine == built_in);
    Some(if is_shared && !active.outdated_library.is_empty() {
        Finding::Problem(
            format!("state machine {name} {version} is {}", one_line(&active.outdated_library)),
            machine_library::UPDATE_ADVICE,
        )
    } else {
        Finding::Ok(format!("state machine {name} {version} is active"))
    })
}

/// The steps of a state machine's life cycle that need an operator. An upgrade ends a timed probation
/// by itself.
fn life_cycle(machines: &pb::Machines, is_probation_timed: bool) -> Vec<Finding> {
    let mut found = Vec::new();
    let active = machines.title(&machines.active);
    let dry_run = machines.component(&machines.active).and_then(pb::Component::dry_run);
    match dry_run.filter(|it| it.status() == pb::dry_run::Status::Failed) {
        Some(failed) => found.push(Finding::Problem(
            format!(
                "the dry run of state machine {active} has failed: {}",
                one_line(&failed.detail)
            ),
            "run `instarctl machine rollback` now, before a member restarts",
        )),
        None if machines.on_probation && !is_probation_timed => found.push(Finding::Problem(
            format!("state machine {active} is on probation"),
            "run `instarctl machine finalise` once you trust it, or `machine rollback`; until then \
             each write uses more CPU time",
        )),
        None => {}
    }
    if let Some(rollback) = machines.automatic_rollback() {
        found.push(Finding::Problem(
            format!("state machine {rollback}"),
            "the rules of the rolled-back state machine no longer apply: deploy a fixed version, \
             or keep the active one with `instarctl machine finalise --expect DIGEST`",
        ));
    }
    match &machines.migration {
        Some(pb::Migration { failure, steps, .. }) if failure.is_empty() => {
            found.push(Finding::Ok(format!("a schema migration is in progress, at step {steps}")));
        }
        Some(pb::Migration { failure, steps, .. }) => found.push(Finding::Problem(
            format!("the schema migration has stopped at step {steps}: {}", one_line(failure)),
            "to resume the migration, deploy a fixed state machine with the same schema and tables",
        )),
        None => {}
    }
    if !machines.request_failure.is_empty() {
        found.push(Finding::Problem(
            format!("state machine {active} has failed on {}", one_line(&machines.request_failure)),
            "the members' logs have the details; unless the request exceeded a limit, deploy a fixed state machine with the same schema",
        ));
    }
    if !machines.maintenance_failure.is_empty() {
        found.push(Finding::Problem(
            format!(
                "state machine {active} fails on a maintenance step: {}",
                one_line(&machines.maintenance_failure)
            ),
            "compactions cannot finish: run `instarctl machine repair`, and if that finds nothing, \
             deploy a fixed state machine",
        ));
    }
    found
}

fn module(module: &pb::ModuleStatus) -> Vec<Finding> {
    let pb::ModuleStatus { name, failures, last_failure, .. } = module;
    if module.removing {
        return Vec::new();
    }
    let failing = format!("failed {failures} times in a row: {last_failure}");
    let mut found = vec![if module.disabled_by_failures {
        Finding::Problem(
            format!("module {name} was disabled because it {failing}"),
            "requests bypass the module: fix it and run `instarctl module activate`, or run \
             `module remove`",
        )
    } else if !module.enabled {
        Finding::Ok(format!("module {name} is disabled"))
    } else if *failures > 0 {
        Finding::Problem(
            format!("module {name} has {failing}"),
            "see `instarctl module logs` and the server log; the next success resets the count",
        )
    } else {
        Finding::Ok(format!("module {name} is active"))
    }];
    if module.enabled && module.failure_policy() == pb::FailurePolicy::Unspecified {
        found.push(Finding::Problem(
            format!(
                "module {name} has no failure policy: {MODULE_FAILURES} failing requests in a row from any client disable it"
            ),
            "run `instarctl module activate` for it with --on-failure",
        ));
    }
    if let Some(missed) = &module.missed_reactions {
        found.push(Finding::Problem(
            format!("module {name} has {missed}"),
            "the keys and rows that it derives may be wrong: correct them, and run `instarctl module \
             acknowledge`",
        ));
    }
    if !module.activation_failure.is_empty() {
        found.push(Finding::Problem(
            format!(
                "the activation hook of module {name} has stopped: {}",
                one_line(&module.activation_failure)
            ),
            "see `instarctl module logs`; `module activate` or `module configure` repeats the step",
        ));
    }
    found.extend(module.usage.iter().flat_map(|it| usage(name, it)));
    found
}

fn usage(name: &str, usage: &pb::ModuleUsage) -> Vec<Finding> {
    let Some(contents) = &usage.contents else {
        return vec![not_checked(&format!("the data of module {name}"), "it is being measured")];
    };
    let calls =
        usage.procedures.iter().map(|it| format!("{} {}", one_line(&it.procedure), it.calls));
    let calls = Vec::from_iter(calls).join(", ");
    let mut found = vec![Finding::Ok(format!(
        "module {name} has {} of private data, {} request IDs and {} waiting calls; calls: {}",
        size(contents.private_bytes as f64),
        contents.request_ids,
        usage.waiting_calls,
        if calls.is_empty() { "none" } else { &calls },
    ))];
    if !contents.gauges_failure.is_empty() {
        found.push(Finding::Problem(
            format!("gauges of module {name} are missing: {}", one_line(&contents.gauges_failure)),
            "alerts on these gauges cannot fire: fix the module's query `instar.gauges`; if it \
             counts rows, store a running count instead",
        ));
    }
    if contents.request_id_bytes >= MODULE_REQUEST_TABLE_BYTES / 4 * 3 {
        found.push(Finding::Problem(
            format!(
                "module {name} keeps {} of results for request IDs, and the limit per user is {}",
                size(contents.request_id_bytes as f64),
                size(MODULE_REQUEST_TABLE_BYTES as f64)
            ),
            "calls with an ID fail at the limit: omit the ID from calls with large results",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(all: Vec<Finding>) -> String {
        let summary = |finding| match finding {
            Finding::Problem(summary, _) => Some(summary),
            _ => None,
        };
        all.into_iter().filter_map(summary).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn version_of_each_reachable_member_is_shown() {
        let member = |id, version: &str, commit: &str| pb::UpgradeMember {
            id,
            reachable: id != 3,
            version: version.to_owned(),
            commit: commit.to_owned(),
            ..Default::default()
        };
        let ok = |summary: &str| Finding::Ok(summary.to_owned());
        let members = [member(1, "0.7.0", "0123abcd"), member(3, "", "")];
        assert_eq!(versions(&members), [ok("member 1 runs Instar 0.7.0, commit 0123abcd")]);
        assert_eq!(versions(&[]), []);
    }

    #[test]
    fn flags_that_would_harm_the_next_start_are_problems() {
        let member = |forces_new_cluster, unlisted: &[&str]| pb::UpgradeMember {
            name: "a".to_owned(),
            start_flags: Some(pb::StartFlags {
                forces_new_cluster,
                unlisted_voters: unlisted.iter().map(ToString::to_string).collect(),
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(problems(start_flags(&[member(false, &[]), Default::default()])), "");
        assert!(problems(start_flags(&[member(true, &[])])).contains("--force-new-cluster"));
        assert!(
            problems(start_flags(&[member(false, &["b", "c"])])).contains("lacks the voters b, c")
        );
    }

    #[test]
    fn upgrade_is_a_problem_only_if_it_needs_an_operator() {
        let is_problem = |reason: Reason| {
            let wait = Some(pb::UpgradeWait { reason: reason.into(), detail: "that".to_owned() });
            problems(upgrade(&pb::UpgradeStatus { wait, ..Default::default() }))
                == "the upgrade waits for that"
        };
        let found = Vec::from_iter(Reason::ALL.into_iter().filter(|reason| is_problem(*reason)));
        assert_eq!(found, [Reason::Hold, Reason::Space, Reason::Component]);
    }

    #[test]
    fn stopped_hook_and_many_request_ids_are_problems() {
        let contents = pb::ModuleContents { request_id_bytes: 200 << 20, ..Default::default() };
        let status = pb::ModuleStatus {
            activation_failure: "row 7".to_owned(),
            usage: Some(pb::ModuleUsage { contents: Some(contents), ..Default::default() }),
            ..Default::default()
        };
        let found = problems(module(&status));
        assert!(found.contains("has stopped: row 7") && found.contains("209.7 MB"), "{found}");
    }

    #[test]
    fn active_module_without_a_policy_is_a_problem() {
        let mut status = pb::ModuleStatus { enabled: true, ..Default::default() };
        assert!(problems(module(&status)).contains("has no failure policy"));
        status.set_failure_policy(pb::FailurePolicy::Disable);
        assert_eq!(problems(module(&status)), "");
    }
}
