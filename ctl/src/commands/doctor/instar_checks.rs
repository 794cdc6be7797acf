//! Makes the requests for the checks that apply only to Instar: upgrade status, upload settings,
//! the state machine and modules.

use instar_doctor::Finding;
use proto::instar::v1 as pb;
use tonic::{Code, Response, Status};

use crate::client::{Client, Retry};

pub async fn check(client: &Client) -> Vec<Finding> {
    let status = client.call(Retry::Read, |connection| {
        let mut service = client.upgrade(connection);
        async move { if_served(service.status(pb::UpgradeStatusRequest {}).await) }
    });
    let machines = client.call(Retry::Read, |connection| {
        let mut service = client.machine(connection);
        async move { if_served(service.list(pb::ListRequest {}).await) }
    });
    let modules = client.call(Retry::Read, |connection| {
        let mut service = client.module(connection);
        async move { if_served(service.list(pb::ListModulesRequest {}).await) }
    });
    instar_doctor::components(status.await, machines.await, modules.await)
}

/// Returns `None` if the server lacks the service, as etcd and older Instar versions do.
fn if_served<T>(response: Result<Response<T>, Status>) -> Result<Response<Option<T>>, Status> {
    match response {
        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
        response => Ok(response?.map(Some)),
    }
}
