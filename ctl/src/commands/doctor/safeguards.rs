//! What `doctor` checks of an Instar cluster alone: the upgrade, the members' upload settings, and the modules.

use instar_config::limits::MODULE_FAILURES;
use proto::instar::v1 as pb;
use proto::{member_label, upload_disagreement};
use tonic::{Code, Response, Status};

use super::judgement::Judgement;
use crate::client::{Client, Repeat};
use crate::failure::Failure;

pub async fn look(client: &Client) -> Vec<Judgement> {
    let status = client.call(Repeat::Reading, |connection| {
        let mut service = client.upgrade(connection);
        async move { if_served(service.status(pb::UpgradeStatusRequest {}).await) }
    });
    let mut found = judged("the upgrade", status.await, upgrade);
    let listed = client.call(Repeat::Reading, |connection| {
        let mut service = client.module(connection);
        async move { if_served(service.list(pb::ListModulesRequest {}).await) }
    });
    let modules = |listed: &pb::Modules| listed.modules.iter().flat_map(module).collect();
    found.extend(judged("modules", listed.await, modules));
    found
}

/// None from a server without the service: etcd, or an older Instar.
fn if_served<T>(response: Result<Response<T>, Status>) -> Result<Response<Option<T>>, Status> {
    match response {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        response => Ok(response?.map(Some)),
    }
}

fn judged<T>(
    what: &str,
    response: Result<Option<T>, Failure>,
    judge: impl Fn(&T) -> Vec<Judgement>,
) -> Vec<Judgement> {
    match response {
        Ok(served) => served.iter().flat_map(judge).collect(),
        // A user without the root role has nothing to fix, and an outage is reported by the other checks.
        Err(why) => vec![Judgement::Well(format!("{what}: not checked ({why})"))],
    }
}

fn upgrade(status: &pb::UpgradeStatus) -> Vec<Judgement> {
    let pb::UpgradeStatus { environment, newest, finalised, members, .. } = status;
    let hindered = members.iter().filter(|member| !member.obstacle.is_empty());
    let obstacle = |member| format!("member {} {}", member_label(member), member.obstacle);
    let obstacles: Vec<String> = hindered.map(obstacle).collect();
    let mut found = vec![match (finalised, obstacles.is_empty()) {
        (true, _) => Judgement::Well(format!("the upgrade to {environment} is finalised")),
        (false, true) => Judgement::Mend(
            format!(
                "finalising is due: all members have {newest}, and the cluster runs in {environment}"
            ),
            "run `instarctl upgrade finalise` once you are sure that you will not roll the binary back",
        ),
        (false, false) => Judgement::Well(format!(
            "an upgrade to {newest} is in progress: {}",
            obstacles.join("; ")
        )),
    }];
    let mut architectures = members.iter().map(|it| &it.architecture).filter(|it| !it.is_empty());
    if let Some(first) = architectures.next()
        && let Some(other) = architectures.find(|other| *other != first)
    {
        found.push(Judgement::Mend(
            format!("members run on both {first} and {other}, and could disagree about a stack overflow"),
            "replace members until all have one CPU architecture; `instarctl upgrade status` lists them",
        ));
    }
    let how = "give all members the same --machine-upgrades";
    found.extend(upload_disagreement(members).map(|what| Judgement::Mend(what, how)));
    found
}

fn module(module: &pb::ModuleStatus) -> Vec<Judgement> {
    let pb::ModuleStatus { name, failures, last_failure, .. } = module;
    if module.removing {
        return Vec::new();
    }
    let failed = format!("failed {failures} times in a row: {last_failure}");
    let mut found = vec![if module.disabled_by_failures {
        Judgement::Mend(
            format!("module {name} is disabled since it {failed}"),
            "requests pass without it: fix it, then `instarctl module activate` it, or `module remove` it",
        )
    } else if !module.enabled {
        Judgement::Well(format!("module {name} is disabled"))
    } else if *failures > 0 {
        Judgement::Mend(
            format!("module {name} has {failed}"),
            "see `instarctl module logs` and the server log; the count ends with its next success",
        )
    } else {
        Judgement::Well(format!("module {name} is active"))
    }];
    if module.enabled && module.failure_policy() == pb::FailurePolicy::Unspecified {
        found.push(Judgement::Mend(
            format!(
                "module {name} has no failure policy: {MODULE_FAILURES} failing requests in a row from any client disable it"
            ),
            "once the upgrade is finalised, run `instarctl module activate` for it with --on-failure",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_mend(judgements: Vec<Judgement>) -> String {
        let what = |judgement| match judgement {
            Judgement::Mend(what, _) => Some(what),
            Judgement::Well(_) => None,
        };
        judgements.into_iter().filter_map(what).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn finalising_is_due_once_no_member_is_in_the_way() {
        let member = pb::UpgradeMember { architecture: "x86_64".to_owned(), ..Default::default() };
        let mut status = pb::UpgradeStatus { members: vec![member; 2], ..Default::default() };
        assert!(to_mend(upgrade(&status)).starts_with("finalising is due"));
        status.members[1].obstacle = "does not respond".to_owned();
        assert_eq!(to_mend(upgrade(&status)), "");
        status.members[1].architecture = "aarch64".to_owned();
        assert!(to_mend(upgrade(&status)).contains("both x86_64 and aarch64"));
    }

    #[test]
    fn an_active_module_without_a_policy_is_to_be_mended() {
        let mut status = pb::ModuleStatus { enabled: true, ..Default::default() };
        assert!(to_mend(module(&status)).contains("has no failure policy"));
        status.set_failure_policy(pb::FailurePolicy::Disable);
        assert_eq!(to_mend(module(&status)), "");
    }
}
