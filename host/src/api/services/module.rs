//! The Module service: programs of the operator's own beside the data, over gRPC, and their calls over HTTP.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method as HttpMethod, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use instar_config::limits;
use instar_storage::component_digest;
use percent_encoding::percent_decode_str;
use proto::instar::v1 as pb;

use super::kv::decode;
use super::machine::{check_right, receive};
use super::quota;
use crate::api::auth::identity::{self, Caller};
use crate::api::backend::{Backend, ModuleRequest};
use crate::api::grpc::call::Gone;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::Frame;
use crate::api::grpc::{Method, Service, check_metadata, refuse_learner};
use crate::api::http::body::RequestBody;
use crate::api::http::{Answer, JSON, answer, gateway};
use crate::runtime::{Export, Line, Page, Usage};

pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    let request = match method {
        Method::ModuleCall => {
            let response = call(service, decode(message)?).await?;
            return Ok(Frame::message(&response));
        }
        Method::ModuleActivate => {
            check_right(service)?;
            let pb::ActivateModuleRequest { name, digest, grants, failure_policy } =
                decode(message)?;
            let policy = pb::FailurePolicy::try_from(failure_policy).map_err(|_| {
                let message =
                    format!("instar: this server knows no failure policy {failure_policy}");
                Status::new(Code::InvalidArgument, message)
            })?;
            ModuleRequest::Activate { name, digest, grants, policy }
        }
        Method::ModuleDisable => {
            check_right(service)?;
            ModuleRequest::Disable { name: decode::<pb::DisableModuleRequest>(message)?.name }
        }
        Method::ModuleRemove => {
            check_right(service)?;
            ModuleRequest::Remove { name: decode::<pb::RemoveModuleRequest>(message)?.name }
        }
        Method::ModuleStatistics => {
            let statistics = statistics(service);
            return Ok(Frame::message(&statistics));
        }
        _ => ModuleRequest::List,
    };
    let modules = service.coordinator.module(request).await?;
    Ok(Frame::message(&modules))
}

/// Module.Put: one answer once the whole component is in the state.
pub(crate) async fn put<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let pb::PutModuleRequest { data: component, grants } = match receive(service, requests).await {
        Ok(received) => received,
        Err(status) => return Ok(Err(status)),
    };
    let digest = Bytes::copy_from_slice(&component_digest(&component));
    let put = ModuleRequest::Put { component, grants };
    let modules = match service.coordinator.module(put).await {
        Ok(modules) => modules,
        Err(error) => return Ok(Err(error.into())),
    };
    let response = pb::PutModuleResponse { digest, modules: Some(modules) };
    responses.send(Frame::message(&response)).await?;
    Ok(Ok(()))
}

fn statistics<C: Backend>(service: &Service<C>) -> pb::ModuleStatistics {
    let works = service.coordinator.module_journal().map(|journal| journal.works());
    let work = |(name, export, work): (String, Export, Usage)| pb::ModuleWork {
        name,
        export: export.name().to_owned(),
        runs: work.runs,
        failures: work.failures,
        fuel: work.fuel,
        time_us: u64::try_from(work.time.as_micros()).unwrap_or(u64::MAX),
    };
    pb::ModuleStatistics { works: works.unwrap_or_default().into_iter().map(work).collect() }
}

/// Module.Logs: the lines that are kept, and then those that come.
pub(crate) async fn logs<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let request = match requests.only::<pb::ModuleLogsRequest>().await {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let Some(journal) = service.coordinator.module_journal() else { return Ok(Ok(())) };
    if !journal.modules().contains(&request.name) && is_unknown(service, &request.name).await {
        let message = format!(
            "instar: there is no module {:?}: `instarctl module list` shows those there are",
            request.name
        );
        return Ok(Err(Status::new(Code::NotFound, message)));
    }
    let mut grown = journal.subscribe();
    let all = u64::from(request.tail).checked_sub(1).map_or(u64::MAX, |tail| tail + 1);
    let mut from = journal.tail(&request.name, all);
    loop {
        grown.mark_unchanged();
        let page = journal.lines(&request.name, from, limits::MODULE_LOG_PAGE_LINES);
        from = page.next;
        if !page.lines.is_empty() {
            responses.send(Frame::message(&lines(page))).await?;
            continue;
        }
        if !request.follow {
            return Ok(Ok(()));
        }
        tokio::select! {
            // The journal lives as long as the server.
            _ = grown.changed() => {}
            driven = responses.drive() => driven?,
        }
    }
}

/// Whether the cluster has neither a module of a name nor a component of one: who follows it would wait for ever. Without a
/// leader nobody knows, and what is logged is shown all the same.
async fn is_unknown<C: Backend>(service: &Service<C>, name: &str) -> bool {
    let modules = service.coordinator.module(ModuleRequest::List).await;
    modules.is_ok_and(|modules| {
        // One that is on its way has no name yet.
        let is_meant = |it: &pb::ModuleComponent| it.name == name || it.name.is_empty();
        !modules.modules.iter().any(|it| it.name == name)
            && !modules.components.iter().any(is_meant)
    })
}

fn lines(page: Page) -> pb::ModuleLogLines {
    let line = |line: Line| pb::ModuleLogLine {
        level: line.level.to_owned(),
        text: line.text,
        index: line.index,
    };
    pb::ModuleLogLines { lines: page.lines.into_iter().map(line).collect(), dropped: page.dropped }
}

async fn call<C: Backend>(
    service: &Service<C>,
    request: pb::CallModuleRequest,
) -> Result<pb::CallModuleResponse, Status> {
    if request.procedure.len() > limits::MODULE_PROCEDURE_BYTES {
        let limit = limits::MODULE_PROCEDURE_BYTES;
        let message = format!("instar: a procedure's name has {limit} bytes at most");
        return Err(Status::new(Code::InvalidArgument, message));
    }
    quota::check_procedure(service, &request.argument).await;
    Ok(service.coordinator.call_module(request).await?)
}

/// `POST /instar/v1/modules/<name>/<procedure>`: the body is the argument, and the answer's body the result.
pub(crate) async fn serve_http<C: Backend>(
    service: &Arc<Service<C>>,
    path: &str,
    request: Request<RequestBody>,
) -> Answer {
    let Some((name, procedure)) = path.split_once('/') else {
        return gateway::refuse(&Status::new(Code::NotFound, "Not Found"));
    };
    if request.method() != HttpMethod::POST {
        return gateway::refuse(&Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let served = async {
        refuse_learner(service.coordinator.standing())?;
        identity::require_root(service, Caller::of_http1(request.headers())).await?;
        let most_bytes = service.settings.max_request_bytes as usize;
        let body = Limited::new(request.into_body(), most_bytes).collect();
        let body = tokio::time::timeout(limits::RECEIVE_STALL, body).await;
        let body = match body {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(_)) => {
                let message = "instar: the argument is too large, or was cut off";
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
        Ok(response) => answer(StatusCode::OK, JSON, response.result),
        Err(status) => gateway::refuse(&status),
    }
}
