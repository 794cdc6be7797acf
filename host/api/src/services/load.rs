//! The Load service, and the tasks that collect its data. `browse` serves Sizes.
//!
//! Top and History ask the peers directly and in parallel, so they need no leader. A peer that
//! cannot respond is named in the result. Within a member, each API thread reads its own counts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use instar_config::logging;
use instar_env::panics;
use instar_node::lease::LEASE_TABLE;
use instar_node::load::rows::{self, Table};
use instar_node::load::{Reading, prefixes};
use instar_node::scheduler::{Client, Work};
use instar_storage::{StorageError, Tables, View};
use proto::instar::peer::{LoadRequest, LoadResponse};
use proto::instar::v1 as pb;
use tokio::sync::{mpsc, oneshot};

use super::checks::check_metadata;
use crate::backend::{LoadBackend, MemberRecord, RequestError};
use crate::context::{Service, ThreadRequest};
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;
use crate::{accounting, admission};

pub(crate) async fn top<C: LoadBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::TopRequest>(message)?;
    check_metadata(service, caller, true)?;
    identity::require_root(service, caller).await?;
    let by = request.by().into();
    let sort = request.sort().into();
    if (request.by, request.sort) != (by, sort) || message.len() > limits::LOAD_REQUEST_BYTES {
        let message = "instar: the view or the order is unknown, or a filter is too long";
        return Err(Status::new(Code::InvalidArgument, message));
    }
    let of_member = LoadRequest { top: Some(request.clone()), ..LoadRequest::default() };
    let (members, parts): (_, Vec<_>) = ask_all(service, &of_member).await.into_iter().unzip();
    let (rows, total) = rows::finish(&request, rows::merge(&request, parts));
    let response = pb::TopResponse { header: None, rows, total: Some(total), members };
    Ok(service.response(service.backend.revision(), &response))
}

pub(crate) async fn history<C: LoadBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = LoadRequest { history: Some(decode(message)?), ..LoadRequest::default() };
    check_metadata(service, caller, true)?;
    let _slot = admission::admit_peer_query(service, caller).await?;
    let history = |(member, part): (_, LoadResponse)| pb::MemberHistory {
        member: Some(member),
        samples: part.samples,
        archive: part.archive,
        backup_age_s: part.backup_age_s,
    };
    let members = ask_all(service, &request).await.into_iter().map(history).collect();
    Ok(service.response(service.backend.revision(), &pb::HistoryResponse { header: None, members }))
}

pub(crate) async fn follow<C>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let filter = match responses.drive_until(requests.only()).await? {
        Ok(filter) => filter,
        Err(status) => return Ok(Err(status)),
    };
    let Some(mut follower) = service.load.requests.follow(filter) else {
        let most = limits::REQUEST_LOG_FOLLOWERS;
        let message = format!(
            "instar: {most} clients already follow this member's requests, as `instarctl top \
             --follow` does: stop one of them"
        );
        return Ok(Err(Status::new(Code::ResourceExhausted, message)));
    };
    responses.send(Frame::message(&pb::FollowResponse::default())).await?;
    while let Some((lines, dropped)) = responses.drive_until(follower.next()).await? {
        responses.send(Frame::message(&pb::FollowResponse { lines, dropped })).await?;
    }
    Ok(Err(RequestError::Stopped.into()))
}

/// The part of each member. It is empty if the member has an error.
pub(super) async fn ask_all<C: LoadBackend>(
    service: &Service<C>,
    request: &LoadRequest,
) -> Vec<(pb::LoadMember, LoadResponse)> {
    let ask = |MemberRecord { id, name, .. }| async move {
        let part = if id == service.settings.member_id {
            Ok(of_member(service, request).await)
        } else {
            service.backend.peer_load(id, request.clone()).await
        };
        let error = part.as_ref().err().cloned().unwrap_or_default();
        (pb::LoadMember { id, name, error }, part.unwrap_or_default())
    };
    join_all(service.backend.members().into_iter().map(ask)).await
}

async fn of_member<C: LoadBackend>(service: &Service<C>, request: &LoadRequest) -> LoadResponse {
    let mut response = LoadResponse::default();
    if let Some(top) = &request.top {
        let of_threads = service.load.threads.iter().map(|thread| async move {
            let (reply, part) = oneshot::channel();
            // These fail only while the member stops.
            thread.send((top.clone(), reply)).await.ok()?;
            part.await.ok()
        });
        let parts = join_all(of_threads).await.into_iter().flatten();
        response = rows::merge(top, parts.chain([service.load.leases.select(top)]));
    }
    if let Some(pb::HistoryRequest { seconds }) = request.history {
        let max_age =
            if seconds == 0 { Duration::MAX } else { Duration::from_secs(seconds.into()) };
        response.samples = service.load.samples.recent(Instant::now(), max_age);
        response.archive = service.backend.archive_status();
        response.backup_age_s = Some(service.backend.backup_age().as_secs());
    }
    if request.with_tenants {
        let tenants = service.clients.tenants.report();
        response.tenants = Some(pb::ListTenantsResponse { tenants, ..Default::default() });
    }
    response
}

fn of_thread<C: LoadBackend>(service: &Service<C>, request: &pb::TopRequest) -> LoadResponse {
    let [previous, current] = service.tally().select(Instant::now(), request);
    let mut table = Table::default();
    let is_sample = service.backend.watches().survey(|watcher| {
        let usage = pb::Usage { watchers: watcher.count, lag: watcher.lag, ..Default::default() };
        let key = prefixes::of_range(watcher.key, watcher.range_end);
        let owner = watcher.owner;
        let name = (&owner.client, &owner.user_agent, &owner.method);
        table.add(name, key, &usage, || owner.clone());
    });
    let mut watchers = table.select(request, 1.0);
    if is_sample {
        watchers.inexact_level = Some(0);
    }
    rows::merge(request, [previous, current, watchers])
}

/// Starts the tasks of one API thread. The first thread also runs those of the member.
pub(crate) fn start<C: LoadBackend>(
    service: &Arc<Service<C>>,
    mut requests: mpsc::Receiver<ThreadRequest>,
) {
    let own = service.clone();
    tokio::spawn(panics::lasting(async move {
        while let Some((request, reply)) = requests.recv().await {
            // Sending fails if the client has stopped waiting.
            drop(reply.send(of_thread(&own, &request)));
        }
    }));
    if service.thread == 0 {
        let own = service.clone();
        tokio::spawn(panics::lasting(async move {
            tokio::join!(serve_peers(&own), take_samples(&own), check_leases(&own));
        }));
    }
}

async fn serve_peers<C: LoadBackend>(service: &Service<C>) {
    let Some(mut requests) = service.backend.load_requests() else { return };
    while let Some((request, reply)) = requests.recv().await {
        // Sending fails if the peer has stopped waiting.
        drop(reply.send(of_member(service, &request).await));
    }
}

async fn take_samples<C: LoadBackend>(service: &Service<C>) {
    let read = || {
        let backend = &service.backend;
        let applied = service.backend.applied_state();
        Reading {
            time: Instant::now(),
            totals: service.calls.totals(),
            term: backend.raft_term(),
            applied_index: applied.applied_index(),
            machine: applied.machine,
            revision: backend.revision().cast_signed(),
            size_bytes: backend.db_size_in_use_bytes(),
        }
    };
    let mut before = read();
    loop {
        tokio::time::sleep(limits::LOAD_INTERVAL).await;
        let after = read();
        service.load.samples.add(&before, &after);
        accounting::report_dropped_lines(service, limits::LOAD_INTERVAL);
        before = after;
    }
}

/// Forgets the leases that have expired or were revoked, which may happen through any member.
async fn check_leases<C: LoadBackend>(service: &Service<C>) {
    loop {
        tokio::time::sleep(limits::LOAD_INTERVAL).await;
        let ids = service.load.leases.ids();
        if ids.is_empty() {
            continue;
        }
        let check = async {
            let slot = service.backend.scheduler().admit(Client::member(), Work::ScanStep).await?;
            service.backend.read_view(slot, move |view| exist(view, ids)).await
        };
        match check.await {
            Ok(exist) => service.load.leases.checked(exist),
            Err(error) => logging::debug!(%error, "cannot check which leases still exist"),
        }
    }
}

fn exist(view: &View, ids: Vec<i64>) -> Result<Vec<(i64, bool)>, StorageError> {
    let table = view.table_named(LEASE_TABLE);
    let get = |id: i64| table.map_or(Ok(false), |it| view.get(it, &id.to_be_bytes(), &mut |_| ()));
    ids.into_iter().map(|id| Ok((id, get(id)?))).collect()
}
