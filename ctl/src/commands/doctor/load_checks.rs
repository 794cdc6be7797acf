//! Makes the requests that find the cause of overload, lagging watchers, database growth and a lack
//! of space. Their responses also include the status of the archive.

use std::time::Duration;

use instar_doctor::{Finding, NO_LOAD_SERVICE, failed, not_checked};
use proto::etcdserverpb::StatusResponse;
use proto::instar::v1 as pb;

use crate::client::Client;
use crate::commands::{rpc, top};
use crate::failure::Failure;

/// How long the scan for the largest prefix may take.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Uses the first of `clients` whose member has the service. `timeout` is for one request.
pub async fn check(
    clients: &[&Client],
    statuses: &[&StatusResponse],
    timeout: Duration,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for client in clients {
        client.restart_timeout(timeout);
        match rpc!(client, Read, load.history(pb::HistoryRequest::default())) {
            Ok(history) => return causes(client, &history, statuses, timeout).await,
            Err(why) if why.is_unimplemented() => {
                found = vec![not_checked("the load", NO_LOAD_SERVICE)];
            }
            Err(why) => found = vec![failed("the load", why)],
        }
    }
    found
}

async fn causes(
    client: &Client,
    history: &pb::HistoryResponse,
    statuses: &[&StatusResponse],
    timeout: Duration,
) -> Vec<Finding> {
    client.restart_timeout(timeout * instar_doctor::LOAD_REQUESTS);
    let top = |request: pb::TopRequest| async move { rpc!(client, Read, load.top(request)) };
    let quota_bytes = statuses.first().map_or(0, |status| status.db_size_quota);
    let mut found = instar_doctor::disks(history);
    found.extend(instar_doctor::archive(history));
    found.extend(instar_doctor::backup(history));
    found.extend(instar_doctor::load(top, history, quota_bytes).await);
    client.restart_timeout(timeout);
    let tenants = async {
        let request =
            pb::ListTenantsRequest { with_users: true, with_status: true, ..Default::default() };
        let listed = rpc!(client, Read, tenants.list(request))?;
        let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?.modules;
        Ok::<_, Failure>(instar_doctor::tenants(&listed, &modules, quota_bytes))
    };
    match tenants.await {
        Ok(findings) => found.extend(findings),
        // Such a member or state machine has none.
        Err(why) if why.is_unimplemented() => {}
        Err(why) => found.push(failed("the tenants", why)),
    }
    if statuses.iter().any(|status| instar_doctor::lacks_space(status)) {
        let request = pb::SizesRequest { limit: 1, ..Default::default() };
        let sizes = tokio::time::timeout(SCAN_TIMEOUT, top::measure(client, request, drop));
        let has_retention = has_retention(client, timeout).await;
        found.push(match sizes.await {
            Ok(Ok((sizes, modules))) => instar_doctor::space(&sizes, &modules, has_retention),
            Ok(Err(why)) => failed("what takes the space", why),
            Err(_) => not_checked("what takes the space", "it takes long: run `top --by size`"),
        });
    }
    found
}

/// Whether a member reports that it compacts automatically. Another check reports a failed request.
async fn has_retention(client: &Client, timeout: Duration) -> bool {
    client.restart_timeout(timeout);
    let status = rpc!(client, Read, upgrade.status(pb::UpgradeStatusRequest {}));
    let members = status.into_iter().flat_map(|status| status.members);
    members.filter_map(|it| it.start_flags?.retention).any(|it| it != pb::Retention::default())
}
