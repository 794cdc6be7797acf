//! Finds a leader that cannot commit, and members that respond but fall behind, as they do on a link
//! with too little bandwidth.
//!
//! Under load every member lags by some entries. The check is therefore whether the leader soon commits
//! the entries that it had at the start, and whether each member soon applies those that were committed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use instar_doctor::{Finding, expected_to_keep_up, failed};
use proto::etcdserverpb::StatusResponse;
use proto::instar::v1 as pb;

use crate::client::Client;
use crate::commands::rpc;

const LAG_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The indexes at the start.
struct Goals<'a> {
    /// The members whose lag no other finding explains.
    members: BTreeSet<u64>,
    committed: u64,
    measured: &'a pb::RoundTripsResponse,
}

/// `first` and `measured` are earlier responses of `client`'s member. `timeout` is for one request.
pub async fn check(
    client: &Client,
    first: &pb::ClusterStatus,
    measured: &pb::RoundTripsResponse,
    timeout: Duration,
) -> Vec<Finding> {
    let statuses = first.members.iter().flat_map(|member| &member.status);
    let committed = statuses.map(|status| status.raft_index).max().unwrap_or(0);
    let goals = Goals { members: expected_to_keep_up(first, measured), committed, measured };
    let began = Instant::now();
    let mut found = goals.unmet(first);
    while !found.is_empty() && began.elapsed() < LAG_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        client.restart_timeout(timeout);
        found = match rpc!(client, Read, instar_cluster.status(pb::ClusterStatusRequest {})) {
            Ok(cluster) => goals.unmet(&cluster),
            Err(why) => return vec![failed("the members' lag", why)],
        };
    }
    found
}

impl Goals<'_> {
    fn unmet(&self, cluster: &pb::ClusterStatus) -> Vec<Finding> {
        let check = |it: &pb::MemberStatus| {
            let (member, status) = (it.member.as_ref()?, it.status.as_ref()?);
            if !self.members.contains(&member.id) {
                return None;
            }
            let uncommitted = self.uncommitted(member.id, &member.name, status);
            uncommitted.or_else(|| self.unapplied(&member.name, status))
        };
        cluster.members.iter().filter_map(check).collect()
    }

    fn uncommitted(&self, id: u64, name: &str, status: &StatusResponse) -> Option<Finding> {
        let last = self.measured.members.iter().find(|it| it.member_id == id)?.last_log_index?;
        let committed = status.raft_index;
        (status.leader == id && committed < last).then(|| {
            Finding::Problem(
                format!(
                    "the leader {name} has not committed its entries within {LAG_MAX:?}: its log ends \
                     at index {last}, and {committed} is committed"
                ),
                "a majority must store each entry: check the followers' disks, and the bandwidth and \
                 the MTU of the network",
            )
        })
    }

    fn unapplied(&self, name: &str, status: &StatusResponse) -> Option<Finding> {
        let (applied, committed) = (status.raft_applied_index, self.committed);
        (applied < committed).then(|| {
            Finding::Problem(
                format!(
                    "{name} lags by more than {LAG_MAX:?}: it has applied index {applied} of {committed}"
                ),
                "unless it has just started, check the bandwidth of its network, its disk and its CPU",
            )
        })
    }
}
