//! Calls and queries of a module's procedures over HTTP. The request body is the argument, and the
//! response body is the result.

use std::sync::Arc;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::ACCESS_CONTROL_EXPOSE_HEADERS;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use instar_apply::{ID_MARK, Via};
use instar_node::load::Account;
use percent_encoding::percent_decode_str;
use proto::instar::v1 as pb;

use super::body::RequestBody;
use super::gateway;
use super::query::Query;
use super::response::{HttpResponse, JSON, reply};
use crate::accounting::{self, Ended};
use crate::backend::ProcedureBackend;
use crate::clients::ClientConnection;
use crate::context::Service;
use crate::grpc::message_budget::Reserved;
use crate::grpc::method::Method as GrpcMethod;
use crate::grpc::status::{Code, Status};
use crate::identity::{self, Caller};
use crate::limits;
use crate::services::checks::reject_learner;
use crate::services::procedure;

const REVISION: HeaderName = HeaderName::from_static("instar-revision");
const NEXT_PAGE_TOKEN: HeaderName = HeaderName::from_static("instar-next-page-token");
/// Lets the scripts of an origin that `--cors` allows read those headers.
const EXPOSED: HeaderValue = HeaderValue::from_static("instar-revision, instar-next-page-token");

/// `POST /instar/v1/modules/<name>/<procedure>?request_id=ID`. The request ID is optional.
pub(crate) async fn call<C: ProcedureBackend>(
    service: &Service<C>,
    connection: &Arc<ClientConnection>,
    path: &str,
    request: Request<RequestBody>,
) -> HttpResponse {
    let ((head, body), account) = (request.into_parts(), Account::default());
    let caller = Caller::of_http1(&head.headers, connection, &account).writing(true);
    let served = async {
        let (name, mut procedure) = target(path, &head.method)?;
        if let Some(id) = Query::parse(head.uri.query().unwrap_or_default()).first("request_id") {
            procedure.extend([ID_MARK, id]);
        }
        reject_learner(service.backend.raft_status())?;
        // The body of a client without a user is not read.
        identity::check_module_caller(service, &identity::principal(service, caller).await?)?;
        let (argument, _reserved) = argument(service, caller, body).await?;
        let request = pb::CallModuleRequest { name, procedure, argument };
        let response = procedure::call(service, caller, request).await?;
        Ok(result(response.result, response.revision))
    };
    recorded(service, caller, GrpcMethod::ModuleCall, "/instar.v1.Module/Call", served).await
}

/// `POST /instar/v1/queries/<name>/<procedure>?revision=N&serializable=true&page_token=T`. All
/// parameters are optional. The token of the next page, if there is one, is in a response header.
pub(crate) async fn query<C: ProcedureBackend>(
    service: &Service<C>,
    connection: &Arc<ClientConnection>,
    path: &str,
    request: Request<RequestBody>,
) -> HttpResponse {
    let ((head, body), account) = (request.into_parts(), Account::default());
    let caller = Caller::of_http1(&head.headers, connection, &account);
    let served = async {
        let (name, procedure) = target(path, &head.method)?;
        let options = options(&Query::parse(head.uri.query().unwrap_or_default()))?;
        if !options.serializable {
            reject_learner(service.backend.raft_status())?;
        }
        let (argument, _reserved) = argument(service, caller, body).await?;
        let request = pb::QueryModuleRequest { name, procedure, argument, ..options };
        let page = procedure::query(service, caller, request, Via::Service).await?;
        let mut response = result(page.result, page.revision);
        if !page.next_page_token.is_empty() {
            let token = HeaderValue::try_from(URL_SAFE_NO_PAD.encode(page.next_page_token));
            let token = token.map_err(|error| Status::new(Code::Internal, error.to_string()))?;
            response.headers_mut().insert(NEXT_PAGE_TOKEN, token);
        }
        Ok(response)
    };
    recorded(service, caller, GrpcMethod::ModuleQuery, "/instar.v1.Module/Query", served).await
}

/// Serves a request, and records it as a call of the same method in gRPC.
async fn recorded<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    method: GrpcMethod,
    path: &str,
    serve: impl Future<Output = Result<HttpResponse, Status>>,
) -> HttpResponse {
    let started = Instant::now();
    let served = serve.await;
    let sent_bytes = served.as_ref().map_or(0, |it| it.body().size_hint().lower() as usize);
    let error = served.as_ref().err();
    let took = caller.account.without_waiting(started.elapsed());
    accounting::record(service, caller, &Ended { method, path, error, sent_bytes, started, took });
    served.unwrap_or_else(|status| gateway::reject(&status))
}

/// The module and the procedure that a request names.
fn target(path: &str, method: &Method) -> Result<(String, String), Status> {
    let Some((name, procedure)) = path.split_once('/') else {
        return Err(Status::new(Code::NotFound, "Not Found"));
    };
    if method != Method::POST {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let decoded = |part| percent_decode_str(part).decode_utf8_lossy().into_owned();
    Ok((decoded(name), decoded(procedure)))
}

/// The fields of a query that the URL's parameters set. An unknown parameter is an error: with a
/// misspelt `page_token`, a client would get the first page forever.
fn options(parameters: &Query) -> Result<pb::QueryModuleRequest, Status> {
    let mut request = pb::QueryModuleRequest::default();
    for (name, value) in parameters.pairs() {
        let invalid = |expected: &str| {
            let message = format!("instar: invalid parameter {name:?}: expected {expected}");
            Status::new(Code::InvalidArgument, message)
        };
        match name {
            "revision" => request.revision = value.parse().map_err(|_| invalid("a number"))?,
            "serializable" => {
                request.serializable = value.parse().map_err(|_| invalid("true or false"))?;
            }
            "page_token" => {
                let token = URL_SAFE_NO_PAD.decode(value);
                let expected = "the Instar-Next-Page-Token header of the previous page";
                request.page_token = token.map_err(|_| invalid(expected))?.into();
            }
            _ => return Err(invalid("revision, serializable or page_token")),
        }
    }
    Ok(request)
}

/// A large argument holds its part of the budget until the second value is dropped.
async fn argument<'s, C: ProcedureBackend>(
    service: &'s Service<C>,
    caller: Caller<'_>,
    body: RequestBody,
) -> Result<(Bytes, Option<Reserved<'s>>), Status> {
    let max_bytes = service.settings.max_request_bytes as usize;
    let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(max_bytes as u64) as usize;
    let mut reserved = None;
    if bytes > limits::CALL_WINDOW_BYTES as usize {
        let client = || identity::client_id(service, caller);
        reserved = Some(service.large_messages.take(bytes, client).await?);
    }
    let body = Limited::new(body, max_bytes).collect();
    match tokio::time::timeout(limits::RECEIVE_STALL, body).await {
        Ok(Ok(body)) => {
            let argument = body.to_bytes();
            caller.account.notes().request_bytes = argument.len();
            let reserved = reserved.and_then(|it| it.shrunk_to(argument.len()));
            Ok((argument, reserved))
        }
        Ok(Err(_)) => {
            let message = "instar: the argument is too large or truncated";
            Err(Status::new(Code::InvalidArgument, message))
        }
        Err(_) => {
            let message = "instar: the argument took too long to arrive";
            Err(Status::new(Code::DeadlineExceeded, message))
        }
    }
}

fn result(body: Bytes, revision: i64) -> HttpResponse {
    let mut response = reply(StatusCode::OK, JSON, body);
    let headers = [(REVISION, revision.into()), (ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED)];
    response.headers_mut().extend(headers);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_validated() {
        let parsed = |text| options(&Query::parse(text));
        let request = parsed("revision=7&serializable=true&page_token=_wA").unwrap();
        assert_eq!((request.revision, request.serializable), (7, true));
        assert_eq!(request.page_token, b"\xff\0"[..]);
        assert_eq!(parsed("page_token="), Ok(pb::QueryModuleRequest::default()));
        for invalid in ["revision=x", "serializable=1", "page_token=!", "pageToken=_wA"] {
            assert_eq!(parsed(invalid).unwrap_err().code, Code::InvalidArgument as u32);
        }
    }
}
