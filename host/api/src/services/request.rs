//! A request that the state machine serves, on its way through the log or to a query.

use std::pin::pin;

use bytes::Bytes;
use instar_node::load::Stage;
use instar_node::scheduler::WriteCost;
use instar_runtime::{Admission, Route};

use super::write_reads;
use crate::admission::{self, Rate};
use crate::backend::{KvBackend, ReadResponse, RequestError};
use crate::context::Service;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest, Frame};
use crate::identity::{self, Caller};

/// One of etcd's requests.
pub(super) struct Request<'a, C> {
    service: &'a Service<C>,
    caller: Caller<'a>,
    /// The request, encoded for the state machine.
    encoded: Bytes,
    /// Whether etcd's entry for the request would exceed `--max-request-bytes`.
    is_too_large: bool,
    /// Whether the caller's write rate has counted it already.
    pub(super) rate: Rate,
}

impl<'a, C: KvBackend> Request<'a, C> {
    pub(super) fn new(
        service: &'a Service<C>,
        caller: Caller<'a>,
        kind: EtcdRequest,
        message: &[u8],
    ) -> Self {
        let entry_bytes = wire::raft_request_bytes(kind, message.len(), service.settings.member_id);
        Self {
            service,
            caller,
            encoded: wire::etcd_request(kind, message),
            is_too_large: entry_bytes > service.settings.max_request_bytes as usize,
            rate: Rate::Uncounted,
        }
    }

    /// Asks the state machine whether the request is valid, and whether it writes.
    pub(super) fn admit(&self) -> Result<Admission, RequestError> {
        self.service.backend.admit(&self.encoded)
    }

    pub(super) async fn serve(self, admission: Admission) -> Result<Frame, Status> {
        let Self { service, caller, .. } = self;
        if admission.route != Route::Write {
            return query(service, caller, self.encoded, admission).await;
        }
        let cost = self.cost(admission).await?;
        if write_reads::may_be_too_large(service, cost) {
            Box::pin(write_reads::check(service, caller, &self.encoded)).await?;
        }
        self.propose(cost).await
    }

    /// Like `serve`, for a caller that changes the response. Returns the revision and the body.
    pub(super) async fn response(self, admission: Admission) -> Result<(u64, Bytes), Status> {
        let Self { service, caller, encoded, rate, .. } = self;
        if admission.route == Route::Write {
            let written = admission::write(service, caller, encoded, WriteCost::NONE, rate).await?;
            return Ok((written.revision, written.body));
        }
        read(service, caller, encoded, admission).await.map(|it| (it.revision, it.body))
    }

    pub(super) async fn cost(&self, admission: Admission) -> Result<WriteCost, Status> {
        admission::cost(self.service, self.caller, &self.encoded, admission).await
    }

    /// Puts the request into the log, and responds when it is applied.
    pub(super) async fn propose(self, cost: WriteCost) -> Result<Frame, Status> {
        let Self { service, caller, encoded, is_too_large, rate } = self;
        if is_too_large {
            // As in etcd, an invalid token is reported first.
            identity::principal(service, caller).await?;
            return Err(Status::new(Code::InvalidArgument, "etcdserver: request is too large"));
        }
        let applied = admission::write(service, caller, encoded, cost, rate).await?;
        Ok(respond(service, caller, applied.revision, applied.body))
    }
}

pub(super) fn respond<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    revision: u64,
    body: Bytes,
) -> Frame {
    let frame = Frame::response(&service.header(revision), &body);
    let mut notes = caller.account.notes();
    notes.revision = revision;
    notes.response = body;
    frame
}

/// Runs a query once the state is recent enough and the client's backlog is below the limit. The
/// caller is authenticated only then, because users and permissions may just have changed.
pub(super) async fn read<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
) -> Result<ReadResponse, Status> {
    if admission.route == Route::Read {
        caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
    }
    admission::read(service, caller, request, admission.heavy).await
}

pub(super) async fn query<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
) -> Result<Frame, Status> {
    let response = read(service, caller, request, admission).await?;
    let frame = respond(service, caller, response.revision, response.body);
    Ok(if admission.heavy { frame.scheduled() } else { frame })
}
