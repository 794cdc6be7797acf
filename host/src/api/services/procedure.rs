//! Module.Call and Module.Query, which run a module's procedures for any client that the module's
//! permissions admit. The API only identifies the caller.

use bytes::Bytes;
use instar_config::limits;
use proto::instar::kv::Identity;
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::quota;
use crate::api::backend::ProcedureBackend;
use crate::api::context::Service;
use crate::api::grpc::backpressure::SendPermit;
use crate::api::grpc::decode::decode;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::wire::Frame;
use crate::api::identity::{self, Caller};

pub(crate) async fn unary_call<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    let identity = identity::of_module_caller(service, caller).await?;
    Ok(Frame::message(&call(service, decode(message)?, identity).await?))
}

pub(crate) async fn unary_query<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    permit: &mut SendPermit<'_>,
) -> Result<Frame, Status> {
    let request: pb::QueryModuleRequest = decode(message)?;
    // Like a range, a serializable query is served by a learner too.
    check_metadata(service, caller, request.serializable)?;
    permit.wait_for_room(true).await;
    Ok(Frame::message(&query(service, caller, request).await?))
}

/// Calls a procedure for a caller that [`identity::of_module_caller`] has accepted.
pub(crate) async fn call<C: ProcedureBackend>(
    service: &Service<C>,
    request: pb::CallModuleRequest,
    identity: Option<Identity>,
) -> Result<pb::CallModuleResponse, Status> {
    check_name(&request.procedure)?;
    quota::check_procedure(service, &request.argument).await;
    Ok(service.backend.call_module(request, identity).await?)
}

/// Computes one page of a query. The caller is identified only once the state is recent enough,
/// because users and permissions may just have changed.
pub(crate) async fn query<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: pb::QueryModuleRequest,
) -> Result<pb::QueryModuleResponse, Status> {
    check_name(&request.procedure)?;
    if !request.serializable {
        service.backend.read_index().await?;
    }
    let identity = identity::of_module_caller(service, caller).await?;
    Ok(service.backend.query_module(request, identity).await?)
}

fn check_name(procedure: &str) -> Result<(), Status> {
    let limit = limits::MODULE_PROCEDURE_BYTES;
    if procedure.len() > limit {
        let message = format!("instar: the procedure name exceeds the limit of {limit} bytes");
        return Err(Status::new(Code::InvalidArgument, message));
    }
    Ok(())
}
