//! Makes the requests for the production checklist, and for the source of the cluster's limits.

use instar_doctor::production::{self, ClusterFacts};
use instar_doctor::{Finding, failed};
use proto::etcdserverpb as etcd;
use proto::instar::v1 as pb;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::failure::{Cause, Failure};

const SUBJECT: &str = "the production checklist";

pub async fn check(
    invocation: &Invocation,
    client: &Client,
    members: &[etcd::Member],
) -> Vec<Finding> {
    client.restart_timeout(invocation.duration("command-timeout"));
    // The check of the upgrade reports why such a request fails.
    let limits = rpc!(client, Read, instar_cluster.limits(pb::LimitsRequest {}));
    let mut found = Vec::from_iter(limits.iter().flat_map(production::limits).map(Finding::Ok));
    let is_wanted = invocation.is_given("production").then(|| invocation.flag("production"));
    if is_wanted == Some(false) {
        return found;
    }
    client.restart_timeout(invocation.duration("command-timeout"));
    match rpc!(client, Read, upgrade.status(pb::UpgradeStatusRequest {})) {
        Ok(status) if is_wanted.unwrap_or(production::is_public(&status.members)) => {
            match facts(client, members).await {
                Ok(facts) => found.extend(production::checklist(&status.members, facts)),
                Err(why) => found.push(failed(SUBJECT, why)),
            }
        }
        Err(why) if is_wanted.is_some() && why.is_unimplemented() => {
            let summary = format!("{SUBJECT}: not checked (the server runs etcd)");
            found.push(Finding::Problem(summary, "pass --production only for a cluster of Instar"));
        }
        Err(why) if is_wanted.is_some() => found.push(failed(SUBJECT, why)),
        _ => {}
    }
    found
}

async fn facts(client: &Client, members: &[etcd::Member]) -> Result<ClusterFacts, Failure> {
    let has_authentication =
        rpc!(client, Read, auth.auth_status(etcd::AuthStatusRequest {}))?.enabled;
    let first = etcd::RangeRequest { key: "\0".into(), revision: 1, ..Default::default() };
    let is_compacted = match rpc!(client, Read, kv.range(first)) {
        Err(failure) if failure.cause == Cause::Compacted => true,
        read => read.map(|_| false)?,
    };
    let voters = members.iter().filter(|member| !member.is_learner).count();
    Ok(ClusterFacts { voters, has_authentication, is_compacted })
}
