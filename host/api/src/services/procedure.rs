//! Module.Call and Module.Query, which run a module's procedures for any client that the module's
//! permissions admit. The API only identifies the caller.

use std::pin::pin;

use bytes::Bytes;
use instar_apply::{Target, Via};
use instar_node::load::Stage;
use instar_node::scheduler::{Slot, Work, WriteCost};
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::quota;
use super::waiting::{Call, Ended, Needs};
use crate::admission::{self, Rate};
use crate::backend::{ProcedureBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::Status;
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller, Principal};

pub(crate) async fn unary_call<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    Ok(Frame::message(&call(service, caller, decode(message)?).await?))
}

pub(crate) async fn unary_query<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request: pb::QueryModuleRequest = decode(message)?;
    // Like a range, a serializable query is served by a learner too.
    check_metadata(service, caller, request.serializable)?;
    let room = admission::reserve_room(caller).await;
    Ok(room.fill(Frame::message(&query(service, caller, request, Via::Service).await?)))
}

/// Calls a procedure, and waits if it says so.
pub(crate) async fn call<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: pb::CallModuleRequest,
) -> Result<pb::CallModuleResponse, Status> {
    let attempt = |principal| propose(service, caller, principal, request.clone());
    let propose = || identity::until_current(service, caller, attempt);
    let call = Call { service, caller, request: &request, needs: Needs::Role, propose };
    Ok(match call.run().await? {
        Ended::Applied(response) => response,
        Ended::TimedOut(result) => {
            pb::CallModuleResponse { result, revision: service.backend.revision().cast_signed() }
        }
    })
}

async fn propose<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: Principal,
    request: pb::CallModuleRequest,
) -> Result<pb::CallModuleResponse, Status> {
    identity::check_module_caller(service, &principal)?;
    check_name(&request.procedure)?;
    let work = Work::Write { bytes: request.argument.len(), cost: WriteCost::Call };
    // In the order of a put: otherwise each could hold what the other waits for.
    let mut rate = Rate::Uncounted;
    if service.backend.scheduler().has_throttled_writes() {
        rate = admission::wait_for_rate(service, caller, request.argument.len()).await?;
    }
    let _claim = quota::check_procedure(service, &request.argument).await?;
    let (principal, slot) = admit(service, caller, principal, work, rate).await?;
    let call = pin!(service.backend.call_module(request, principal.identity(), slot));
    let response = caller.account.time(Stage::Raft, call).await;
    if let Err(error) = &response {
        admission::note_refusal(service, &principal, error, None);
    }
    let response = response?;
    caller.account.notes().revision = response.revision.cast_unsigned();
    Ok(response)
}

/// Computes one page of a query. The caller is identified only once the state is recent enough, because
/// users and permissions may just have changed.
pub(crate) async fn query<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: pb::QueryModuleRequest,
    via: Via,
) -> Result<pb::QueryModuleResponse, Status> {
    check_name(&request.procedure)?;
    if !request.serializable {
        service.backend.read_index().await?;
    }
    let request = &request;
    let attempt = |principal| async move {
        identity::check_module_caller(service, &principal)?;
        let (principal, slot) =
            admit(service, caller, principal, Work::ModuleQuery, Rate::Uncounted).await?;
        let identity = principal.identity();
        let query = pin!(service.backend.query_module(request.clone(), identity, via, slot));
        Ok(caller.account.time(Stage::Read, query).await?)
    };
    identity::until_current(service, caller, attempt).await
}

/// Module.Preview, which is scheduled like a query.
pub(crate) async fn preview<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request: &pb::PreviewReactionsRequest = &decode(message)?;
    check_metadata(service, caller, false)?;
    let room = admission::reserve_room(caller).await;
    service.backend.read_index().await?;
    let attempt = |principal| async move {
        identity::check_module_caller(service, &principal)?;
        let (principal, slot) =
            admit(service, caller, principal, Work::ModuleQuery, Rate::Uncounted).await?;
        let identity = principal.identity();
        let preview = pin!(service.backend.preview_reactions(request.clone(), identity, slot));
        Ok(caller.account.time(Stage::Read, preview).await?)
    };
    Ok(room.fill(Frame::message(&identity::until_current(service, caller, attempt).await?)))
}

/// Waits for a request's turn. If that takes any time, checks its caller again.
async fn admit<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: Principal,
    work: Work,
    rate: Rate,
) -> Result<(Principal, Slot), Status> {
    let (principal, slot) = admission::admit(service, caller, principal, work, rate).await?;
    if slot.queue_time().is_some() {
        identity::check_module_caller(service, &principal)?;
    }
    Ok((principal, slot))
}

fn check_name(procedure: &str) -> Result<(), RequestError> {
    Target::parse(procedure.as_bytes()).map(drop).map_err(RequestError::Rejected)
}
