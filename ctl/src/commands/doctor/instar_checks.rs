//! The checks that apply only to Instar: upgrade status, upload settings and modules.

use instar_config::limits::MODULE_FAILURES;
use proto::instar::v1 as pb;
use proto::{member_label, upload_disagreement};
use tonic::{Code, Response, Status};

use super::finding::Finding;
use crate::client::{Client, Retry};
use crate::failure::Failure;

pub async fn check(client: &Client) -> Vec<Finding> {
    let status = client.call(Retry::Read, |connection| {
        let mut service = client.upgrade(connection);
        async move { if_served(service.status(pb::UpgradeStatusRequest {}).await) }
    });
    let mut found = findings("the upgrade", status.await, upgrade);
    let listed = client.call(Retry::Read, |connection| {
        let mut service = client.module(connection);
        async move { if_served(service.list(pb::ListModulesRequest {}).await) }
    });
    let modules = |listed: &pb::Modules| listed.modules.iter().flat_map(module).collect();
    found.extend(findings("modules", listed.await, modules));
    found
}

/// Returns `None` if the server lacks the service, as etcd and older Instar versions do.
fn if_served<T>(response: Result<Response<T>, Status>) -> Result<Response<Option<T>>, Status> {
    match response {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        response => Ok(response?.map(Some)),
    }
}

fn findings<T>(
    summary: &str,
    response: Result<Option<T>, Failure>,
    evaluate: impl Fn(&T) -> Vec<Finding>,
) -> Vec<Finding> {
    match response {
        Ok(served) => served.iter().flat_map(evaluate).collect(),
        // A user without the root role has nothing to fix, and an outage is reported by the other
        // checks.
        Err(why) => vec![Finding::Ok(format!("{summary}: not checked ({why})"))],
    }
}

fn upgrade(status: &pb::UpgradeStatus) -> Vec<Finding> {
    let pb::UpgradeStatus { environment, newest, finalised, members, .. } = status;
    let blocked = members.iter().filter(|member| !member.obstacle.is_empty());
    let obstacle = |member| format!("member {} {}", member_label(member), member.obstacle);
    let obstacles: Vec<String> = blocked.map(obstacle).collect();
    let mut found = vec![match (finalised, obstacles.is_empty()) {
        (true, _) => Finding::Ok(format!("the upgrade to {environment} is finalised")),
        (false, true) => Finding::Problem(
            format!(
                "the upgrade is ready to finalise: all members have {newest}, and the cluster \
                 runs in {environment}"
            ),
            "run `instarctl upgrade finalise` once you are sure that you will not roll the binary back",
        ),
        (false, false) => {
            Finding::Ok(format!("an upgrade to {newest} is in progress: {}", obstacles.join("; ")))
        }
    }];
    let mut architectures = members.iter().map(|it| &it.architecture).filter(|it| !it.is_empty());
    if let Some(first) = architectures.next()
        && let Some(other) = architectures.find(|other| *other != first)
    {
        found.push(Finding::Problem(
            format!("members run on both {first} and {other}, and could disagree about a stack overflow"),
            "replace members until all have one CPU architecture; `instarctl upgrade status` lists them",
        ));
    }
    let advice = "set the same --machine-upgrades on all members";
    found.extend(upload_disagreement(members).map(|summary| Finding::Problem(summary, advice)));
    found
}

fn module(module: &pb::ModuleStatus) -> Vec<Finding> {
    let pb::ModuleStatus { name, failures, last_failure, .. } = module;
    if module.removing {
        return Vec::new();
    }
    let failed = format!("failed {failures} times in a row: {last_failure}");
    let mut found = vec![if module.disabled_by_failures {
        Finding::Problem(
            format!("module {name} was disabled because it {failed}"),
            "requests bypass it: fix it and run `instarctl module activate`, or run `module \
             remove`",
        )
    } else if !module.enabled {
        Finding::Ok(format!("module {name} is disabled"))
    } else if *failures > 0 {
        Finding::Problem(
            format!("module {name} has {failed}"),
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
            "once the upgrade is finalised, run `instarctl module activate` for it with --on-failure",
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
            Finding::Ok(_) => None,
        };
        all.into_iter().filter_map(summary).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn finalise_is_suggested_once_all_members_are_ready() {
        let member = pb::UpgradeMember { architecture: "x86_64".to_owned(), ..Default::default() };
        let mut status = pb::UpgradeStatus { members: vec![member; 2], ..Default::default() };
        assert!(problems(upgrade(&status)).starts_with("the upgrade is ready to finalise"));
        status.members[1].obstacle = "does not respond".to_owned();
        assert_eq!(problems(upgrade(&status)), "");
        status.members[1].architecture = "aarch64".to_owned();
        assert!(problems(upgrade(&status)).contains("both x86_64 and aarch64"));
    }

    #[test]
    fn active_module_without_a_policy_is_a_problem() {
        let mut status = pb::ModuleStatus { enabled: true, ..Default::default() };
        assert!(problems(module(&status)).contains("has no failure policy"));
        status.set_failure_policy(pb::FailurePolicy::Disable);
        assert_eq!(problems(module(&status)), "");
    }
}
