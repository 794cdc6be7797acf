//! The `instar.v1.Cluster` service. Any member serves it, whereas the corresponding Maintenance
//! calls must be sent to one particular member.
//!
//! Status asks the peers directly and in parallel, so it needs neither a leader nor a quorum. A
//! peer that does not respond is part of the result, and is not logged.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_config::Placement;
use proto::instar::v1::{
    ArchiveBaseRequest, ClusterStatus, ClusterStatusRequest, MemberStatus, RevisionTimesRequest,
    RevisionTimesResponse, RoundTripsRequest, RoundTripsResponse, TransferLeaderRequest,
    TransferLeaderResponse,
};

use super::checks::check_metadata;
use super::cluster;
use super::maintenance::own_status;
use crate::admission;
use crate::backend::{ClusterBackend, MemberRecord, PeerStatus};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::Status;
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};

pub(crate) async fn status<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<ClusterStatusRequest>(message)?;
    check_metadata(service, caller, true)?;
    let _slot = admission::admit_peer_query(service, caller).await?;
    let members = service.backend.members().into_iter();
    let members = join_all(members.map(|member| member_status(service, member))).await;
    Ok(service.response(service.backend.revision(), &ClusterStatus { header: None, members }))
}

async fn member_status<C: ClusterBackend>(
    service: &Service<C>,
    member: MemberRecord,
) -> MemberStatus {
    let outcome = if member.id == service.settings.member_id {
        PeerStatus::Reported(
            Box::new(own_status(service)),
            service.backend.service_status().state(),
        )
    } else {
        service.backend.peer_status(member.id).await
    };
    let (is_replica, Placement { zone, leader_priority }) =
        (member.is_replica, member.placement.clone());
    let member = Some(cluster::member(member));
    let known = MemberStatus { member, is_replica, zone, leader_priority, ..Default::default() };
    match outcome {
        PeerStatus::Reported(status, state) => {
            MemberStatus { status: Some(*status), serving: state.into(), reachable: true, ..known }
        }
        PeerStatus::Unreachable(error) => MemberStatus { error, ..known },
    }
}

pub(crate) async fn round_trips<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let RoundTripsRequest { with_large_probe } = decode(message)?;
    check_metadata(service, caller, true)?;
    let _slot = admission::admit_peer_query(service, caller).await?;
    let members = service.backend.members().into_iter();
    let probes = members.map(|member| service.backend.round_trips(member.id, with_large_probe));
    let measured = join_all(probes).await;
    Ok(Frame::message(&RoundTripsResponse { members: measured.into_iter().flatten().collect() }))
}

pub(crate) async fn transfer_leader<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<TransferLeaderRequest>(message)?;
    check_metadata(service, caller, true)?;
    // The leader trusts this member's check, so the check must see the latest roles.
    service.backend.read_index().await?;
    identity::require_root(service, caller).await?;
    service.backend.transfer_leader(request.target_id).await?;
    Ok(Frame::message(&TransferLeaderResponse {}))
}

pub(crate) async fn archive_base<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<ArchiveBaseRequest>(message)?;
    check_metadata(service, caller, true)?;
    service.backend.read_index().await?;
    identity::require_root(service, caller).await?;
    Ok(Frame::message(&service.backend.archive_base().await?))
}

pub(crate) async fn revision_times<C: ClusterBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<RevisionTimesRequest>(message)?;
    check_metadata(service, caller, true)?;
    identity::require_authenticated(service, caller).await?;
    Ok(Frame::message(&RevisionTimesResponse { times: service.backend.revision_times() }))
}

/// Responds to the status requests of peers, if this thread's backend receives them.
pub(crate) async fn serve_peers<C: ClusterBackend>(service: Arc<Service<C>>) {
    let Some(mut requests) = service.backend.status_requests() else { return };
    while let Some(reply) = requests.recv().await {
        // Sending fails if the peer has stopped waiting.
        drop(reply.send(own_status(&service)));
    }
}
