//! Makes the requests for the checks that apply only to Instar: the members' versions,
//! upgrade status, upload settings, the state machine and modules.

use std::time::Duration;

use instar_config::Environment;
use instar_doctor::Finding;
use proto::instar::v1 as pb;
use tonic::{Code, Response, Status};

use crate::client::{Client, Retry};
use crate::failure::Failure;

/// `clients` has one client for each endpoint that serves linearizable reads.
pub async fn check(clients: &[&Client], timeout: Duration) -> Vec<Finding> {
    let [client, others @ ..] = clients else { return Vec::new() };
    let mut status = upgrade_status(client, timeout).await;
    // In a mixed cluster, only the upgraded members say what the upgrade waits for.
    for other in others {
        if status.as_ref().map_or(true, is_of_upgraded_member) {
            break;
        }
        let second = upgrade_status(other, timeout).await;
        if second.as_ref().is_ok_and(is_of_upgraded_member) {
            status = second;
        }
    }
    client.restart_timeout(timeout);
    let machines = client.call(Retry::Read, |connection| {
        let mut service = client.machine(connection);
        async move { if_served(service.list(pb::ListRequest {}).await) }
    });
    let modules = client.call(Retry::Read, |connection| {
        let mut service = client.module(connection);
        async move { if_served(service.list(pb::ListModulesRequest {}).await) }
    });
    let modules = modules.await;
    let listed = modules.iter().flatten().flat_map(|it| &it.modules);
    let mistakes = Vec::from_iter(listed.flat_map(super::prefixes::check));
    let missing_role = status.as_ref().err().and_then(super::finding::missing_role);
    let components = instar_doctor::components(status, machines.await, modules);
    missing_role.into_iter().chain(components).chain(mistakes).collect()
}

async fn upgrade_status(
    client: &Client,
    timeout: Duration,
) -> Result<Option<pb::UpgradeStatus>, Failure> {
    client.restart_timeout(timeout);
    let status = client.call(Retry::Read, |connection| {
        let mut service = client.upgrade(connection);
        async move { if_served(service.status(pb::UpgradeStatusRequest {}).await) }
    });
    status.await
}

fn is_of_upgraded_member(status: &Option<pb::UpgradeStatus>) -> bool {
    status.as_ref().is_some_and(|status| status.newest != Environment::PREVIOUS.name())
}

/// Returns `None` if the server lacks the service, as etcd does.
fn if_served<T>(response: Result<Response<T>, Status>) -> Result<Response<Option<T>>, Status> {
    match response {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        response => Ok(response?.map(Some)),
    }
}
