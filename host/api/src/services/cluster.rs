//! etcd's Cluster service, Maintenance.MoveLeader, and Instar's AddReplica.
//!
//! This module parses requests and generates member IDs. The leader decides whether a change is
//! allowed.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use instar_config::{Url, added_member_id};
use instar_raft::{ChangeRejected, MembershipChange};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::v1::AddReplicaRequest;

use super::checks::check_metadata;
use crate::backend::{ClusterBackend, MemberRecord, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};

pub(crate) async fn member_list<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::MemberListRequest>(message)?;
    check_metadata(service, caller, false)?;
    if request.linearizable {
        service.backend.read_index().await?;
    }
    identity::require_authenticated(service, caller).await?;
    let members = service.backend.members().into_iter().map(member).collect();
    Ok(respond(service, &pb::MemberListResponse { header: None, members }))
}

pub(super) fn member(member: MemberRecord) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}

/// Serves a call that changes the membership or the leader.
pub(crate) async fn unary<C: ClusterBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    match method {
        Method::MemberAdd => member_add(service, caller, message).await,
        Method::AddReplica => add_replica(service, caller, message).await,
        Method::MemberPromote => {
            let request = decode::<pb::MemberPromoteRequest>(message)?;
            check_metadata(service, caller, false)?;
            identity::require_root(service, caller).await?;
            let change = MembershipChange::Promote { id: request.id };
            let members = change_membership(service, change).await?;
            Ok(respond(service, &pb::MemberPromoteResponse { header: None, members }))
        }
        Method::MemberRemove => {
            let request = decode::<pb::MemberRemoveRequest>(message)?;
            check_metadata(service, caller, false)?;
            identity::require_root(service, caller).await?;
            let change = MembershipChange::Remove { id: request.id };
            let members = change_membership(service, change).await?;
            Ok(respond(service, &pb::MemberRemoveResponse { header: None, members }))
        }
        Method::MemberUpdate => {
            let request = decode::<pb::MemberUpdateRequest>(message)?;
            check_metadata(service, caller, false)?;
            identity::require_root(service, caller).await?;
            let members = service.backend.members();
            let urls = match peer_urls(&request.peer_ur_ls) {
                // etcd looks up the member and never validates the URLs.
                Err(_) if members.iter().all(|member| member.id != request.id) => {
                    return Err(RequestError::Membership(ChangeRejected::MemberNotFound).into());
                }
                urls => urls?,
            };
            let peer_urls = urls.iter().map(ToString::to_string).collect();
            let change = MembershipChange::Update { id: request.id, peer_urls };
            let members = change_membership(service, change).await?;
            Ok(respond(service, &pb::MemberUpdateResponse { header: None, members }))
        }
        _ => move_leader(service, caller, message).await,
    }
}

async fn member_add<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::MemberAddRequest>(message)?;
    check_metadata(service, caller, false)?;
    let urls = peer_urls(&request.peer_ur_ls)?;
    identity::require_root(service, caller).await?;
    let added = new_member(&urls, request.is_learner);
    let change = MembershipChange::Add {
        id: added.id,
        peer_urls: added.peer_ur_ls.clone(),
        is_learner: added.is_learner,
    };
    let members = change_membership(service, change).await?;
    Ok(respond(service, &pb::MemberAddResponse { header: None, member: Some(added), members }))
}

/// It can be repeated, so that a deployment tool can run it before each start of the replica.
async fn add_replica<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<AddReplicaRequest>(message)?;
    check_metadata(service, caller, false)?;
    let mut added = new_member(&peer_urls(&request.peer_urls)?, true);
    service.backend.read_index().await?;
    identity::require_root(service, caller).await?;
    let mut members = service.backend.members();
    match members.iter().find(|it| it.is_replica && it.peer_urls == added.peer_ur_ls) {
        Some(existing) => added = member(existing.clone()),
        None => {
            let id = added.id;
            let peer_urls = added.peer_ur_ls.clone();
            let change = MembershipChange::AddReplica { id, peer_urls };
            members = service.backend.change_membership(change).await?;
        }
    }
    // The response becomes `--initial-cluster`, where other replicas would only go stale.
    members.retain(|it| !it.is_replica || it.id == added.id);
    let members = members.into_iter().map(member).collect();
    Ok(respond(service, &pb::MemberAddResponse { header: None, member: Some(added), members }))
}

fn new_member(urls: &[Url], is_learner: bool) -> pb::Member {
    // As in etcd, the ID includes the wall-clock time, so a member that is added again gets a new
    // one.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
    pb::Member { id: added_member_id(urls, now), peer_ur_ls, is_learner, ..Default::default() }
}

async fn change_membership<C: ClusterBackend>(
    service: &Service<C>,
    change: MembershipChange,
) -> Result<Vec<pb::Member>, Status> {
    let members = service.backend.change_membership(change).await?;
    Ok(members.into_iter().map(member).collect())
}

/// These responses carry no revision, as in etcd.
fn respond<C: ClusterBackend>(service: &Service<C>, response: &impl Message) -> Frame {
    service.response(0, response)
}

/// Parses the URLs of a request and sorts them as etcd does.
fn peer_urls(urls: &[String]) -> Result<Vec<Url>, Status> {
    let rejected =
        || Status::new(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
    let parsed: Result<Vec<Url>, _> = urls.iter().map(|url| Url::parse(url.trim())).collect();
    let mut parsed = parsed.map_err(|_| rejected())?;
    if parsed.is_empty() {
        return Err(rejected());
    }
    parsed.sort();
    Ok(parsed)
}

/// Only the leader serves it. The response has no header.
async fn move_leader<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::MoveLeaderRequest>(message)?;
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    service.backend.move_leader(request.target_id).await?;
    Ok(Frame::message(&pb::MoveLeaderResponse { header: None }))
}
