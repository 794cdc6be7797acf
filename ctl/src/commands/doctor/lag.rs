//! Finds members that respond but fall behind, as they do on a link with too little bandwidth.
//!
//! Under load every member lags by some entries, so the check is whether it soon applies those that
//! were committed at the start.

use std::time::{Duration, Instant};

use instar_doctor::{Finding, failed};
use proto::instar::v1 as pb;

use crate::client::Client;
use crate::commands::rpc;

const LAG_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `first` is an earlier response of `client`'s member. `timeout` is for one request.
pub async fn check(client: &Client, first: &pb::ClusterStatus, timeout: Duration) -> Vec<Finding> {
    let statuses = first.members.iter().flat_map(|member| &member.status);
    let committed = statuses.map(|status| status.raft_index).max().unwrap_or(0);
    let began = Instant::now();
    let mut found = behind(first, committed);
    while !found.is_empty() && began.elapsed() < LAG_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        client.restart_timeout(timeout);
        found = match rpc!(client, Read, instar_cluster.status(pb::ClusterStatusRequest {})) {
            Ok(cluster) => behind(&cluster, committed),
            Err(why) => return vec![failed("the members' lag", why)],
        };
    }
    found
}

fn behind(cluster: &pb::ClusterStatus, committed: u64) -> Vec<Finding> {
    let lag = |member: &pb::MemberStatus| {
        let applied = member.status.as_ref()?.raft_applied_index;
        if applied >= committed {
            return None;
        }
        let name = &member.member.as_ref()?.name;
        Some(Finding::Problem(
            format!(
                "{name} lags by more than {LAG_MAX:?}: it has applied index {applied} of {committed}"
            ),
            "unless it has just started, check the bandwidth of its network, its disk and its CPU",
        ))
    };
    cluster.members.iter().filter_map(lag).collect()
}
