//! What an operator does to members: restarting, adding and removing them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use prost::Message;
use proto::etcdserverpb as pb;

use super::api::Api;
use super::meter::ms;
use crate::cluster::Cluster;
use crate::error::BenchError;
use crate::grpc::{self, CallError};
use crate::measure::Sample;

const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
/// How long a cluster may refuse a change of its membership, such as the promotion of a learner
/// that is still catching up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1_800);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A follower, if the cluster has one.
pub fn follower(cluster: &Cluster) -> Option<SocketAddr> {
    cluster.members().into_iter().find(|&member| member != cluster.leader())
}

/// Restarts a follower, or the only member, after SIGKILL and then after SIGTERM. Adds the times
/// until it serves under these names.
pub async fn add_restarts(
    sample: &mut Sample,
    cluster: &mut Cluster,
    [killed, stopped]: [&'static str; 2],
) -> Result<(), BenchError> {
    let revision = Api::connect(cluster.leader()).await?.revision().await?;
    for (name, signal) in [(killed, Signal::SIGKILL), (stopped, Signal::SIGTERM)] {
        let member = follower(cluster).unwrap_or(cluster.leader());
        sample.add(name, ms(cluster.restart(member, signal).await?));
        let found = Api::connect(member).await?.revision().await?;
        if found != revision {
            let why = format!("the revision is {found} after {signal}, but was {revision}");
            return Err(BenchError::Load(why));
        }
    }
    Ok(())
}

/// Removes a member from the cluster, and ends its process.
pub async fn remove(cluster: &mut Cluster, member: SocketAddr) -> Result<(), BenchError> {
    let status: pb::StatusResponse =
        Api::connect(member).await?.call(grpc::STATUS, &pb::StatusRequest {}).await?;
    let request = pb::MemberRemoveRequest { id: status.header.unwrap_or_default().member_id };
    change::<pb::MemberRemoveResponse>(cluster, MEMBER_REMOVE, &request).await?;
    cluster.discard(member);
    Ok(())
}

/// Adds a learner with an empty directory, promotes it, and waits until it serves. Returns its
/// address.
pub async fn add(cluster: &mut Cluster) -> Result<SocketAddr, BenchError> {
    let member = cluster.new_member();
    let request = pb::MemberAddRequest { peer_ur_ls: vec![member.peer_url()], is_learner: true };
    let added: pb::MemberAddResponse = change(cluster, MEMBER_ADD, &request).await?;
    let address = cluster.join(member)?;
    let request = pb::MemberPromoteRequest { id: added.member.unwrap_or_default().id };
    change::<pb::MemberPromoteResponse>(cluster, MEMBER_PROMOTE, &request).await?;
    cluster.wait_until_ready().await?;
    Ok(address)
}

/// Repeats a membership request while the cluster is not ready for it.
async fn change<T: Message + Default>(
    cluster: &mut Cluster,
    path: &str,
    request: &impl Message,
) -> Result<T, BenchError> {
    let (api, deadline) = (Api::connect(cluster.leader()).await?, Instant::now() + CHANGE_TIMEOUT);
    loop {
        match api.call(path, request).await {
            Err(error) if is_premature(&error) && Instant::now() < deadline => {
                cluster.check_running()?;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return Ok(result?),
        }
    }
}

fn is_premature(error: &CallError) -> bool {
    const REASONS: [&str; 3] = ["in sync with leader", "unhealthy cluster", "not enough started"];
    let CallError::Status { message, .. } = error else { return false };
    // A server may percent-encode the spaces in a status message.
    REASONS.iter().any(|reason| message.replace("%20", " ").contains(reason))
}
