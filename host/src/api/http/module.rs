//! Calls a module's procedure over HTTP.

use std::sync::Arc;

use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use instar_config::limits;
use percent_encoding::percent_decode_str;
use proto::instar::v1 as pb;

use super::body::RequestBody;
use super::gateway;
use super::response::{HttpResponse, JSON, reply};
use crate::api::backend::Backend;
use crate::api::context::Service;
use crate::api::grpc::status::{Code, Status};
use crate::api::identity::{self, Caller};
use crate::api::services::checks::reject_learner;
use crate::api::services::module::call;

/// `POST /instar/v1/modules/<name>/<procedure>`: the request body is the argument, and the response
/// body is the result.
pub(crate) async fn serve<C: Backend>(
    service: &Arc<Service<C>>,
    path: &str,
    request: Request<RequestBody>,
) -> HttpResponse {
    let Some((name, procedure)) = path.split_once('/') else {
        return gateway::reject(&Status::new(Code::NotFound, "Not Found"));
    };
    if request.method() != Method::POST {
        return gateway::reject(&Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let served = async {
        reject_learner(service.backend.raft_status())?;
        identity::require_root(service, Caller::of_http1(request.headers())).await?;
        let max_bytes = service.settings.max_request_bytes as usize;
        let body = Limited::new(request.into_body(), max_bytes).collect();
        let body = tokio::time::timeout(limits::RECEIVE_STALL, body).await;
        let body = match body {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(_)) => {
                let message = "instar: the argument is too large or truncated";
                return Err(Status::new(Code::InvalidArgument, message));
            }
            Err(_) => {
                let message = "instar: the argument took too long to arrive";
                return Err(Status::new(Code::DeadlineExceeded, message));
            }
        };
        let decoded = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let (name, procedure) = (decoded(name), decoded(procedure));
        call(service, pb::CallModuleRequest { name, procedure, argument: body }).await
    };
    match served.await {
        Ok(response) => reply(StatusCode::OK, JSON, response.result),
        Err(status) => gateway::reject(&status),
    }
}
