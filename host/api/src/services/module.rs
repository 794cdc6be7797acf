//! The admin methods of the Module service, which require the root role.

use bytes::Bytes;
use instar_runtime::{Export, Line, Page, Usage};
use instar_storage::component_digest;
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::machine::{check_upgrades_allowed, receive, send};
use crate::backend::{ComponentRequest, ModuleBackend, ModuleRequest};
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;

pub(crate) async fn unary<C: ModuleBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    let request = match method {
        Method::ModuleActivate => {
            check_upgrades_allowed(service)?;
            let pb::ActivateModuleRequest { name, digest, grants, failure_policy, settings } =
                decode(message)?;
            let policy = pb::FailurePolicy::try_from(failure_policy).map_err(|_| {
                let message = format!("instar: unknown failure policy {failure_policy}");
                Status::new(Code::InvalidArgument, message)
            })?;
            let settings = settings.filter(|it| *it != pb::ModuleSettings::default());
            ModuleRequest::Activate { name, digest, grants, policy, settings }
        }
        Method::ModuleConfigure => {
            check_upgrades_allowed(service)?;
            let pb::ConfigureModuleRequest { name, settings } = decode(message)?;
            ModuleRequest::Configure { name, settings: settings.unwrap_or_default() }
        }
        Method::ModuleDisable => {
            check_upgrades_allowed(service)?;
            ModuleRequest::Disable { name: decode::<pb::DisableModuleRequest>(message)?.name }
        }
        Method::ModuleRemove => {
            check_upgrades_allowed(service)?;
            ModuleRequest::Remove { name: decode::<pb::RemoveModuleRequest>(message)?.name }
        }
        Method::ModuleStatistics => {
            let statistics = statistics(service);
            return Ok(Frame::message(&statistics));
        }
        _ => ModuleRequest::List,
    };
    let modules = service.backend.module(request).await?;
    Ok(Frame::message(&modules))
}

/// Module.Put: responds once the whole component is stored.
pub(crate) async fn put<C: ModuleBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let pb::PutModuleRequest { data: component, grants } = match receive(service, requests).await {
        Ok(received) => received,
        Err(status) => return Ok(Err(status)),
    };
    let digest = Bytes::copy_from_slice(&component_digest(&component));
    let put = ModuleRequest::Put { component, grants };
    let modules = match service.backend.module(put).await {
        Ok(modules) => modules,
        Err(error) => return Ok(Err(error.into())),
    };
    let response = pb::PutModuleResponse { digest, modules: Some(modules) };
    responses.send(Frame::message(&response)).await?;
    Ok(Ok(()))
}

/// Module.Get.
pub(crate) async fn get<C: ModuleBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    match requests.only().await {
        Ok(pb::GetModuleRequest { name, digest }) => {
            send(service, ComponentRequest::Module { name, digest }, responses).await
        }
        Err(status) => Ok(Err(status)),
    }
}

fn statistics<C: ModuleBackend>(service: &Service<C>) -> pb::ModuleStatistics {
    let works = service.backend.module_telemetry().map(|telemetry| telemetry.usage());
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

/// Module.Logs: sends the retained lines and, with `follow`, new ones as they arrive.
pub(crate) async fn logs<C: ModuleBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let request = match requests.only::<pb::ModuleLogsRequest>().await {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let Some(telemetry) = service.backend.module_telemetry() else { return Ok(Ok(())) };
    if !telemetry.modules().contains(&request.name) && is_unknown(service, &request.name).await {
        let message = format!(
            "instar: there is no module {:?}: `instarctl module list` shows those there are",
            request.name
        );
        return Ok(Err(Status::new(Code::NotFound, message)));
    }
    let mut grown = telemetry.subscribe();
    let all = u64::from(request.tail).checked_sub(1).map_or(u64::MAX, |tail| tail + 1);
    let mut from = telemetry.tail(&request.name, all);
    loop {
        grown.mark_unchanged();
        let page = telemetry.lines(&request.name, from, limits::MODULE_LOG_PAGE_LINES);
        from = page.next;
        if !page.lines.is_empty() {
            responses.send(Frame::message(&lines(page))).await?;
            continue;
        }
        if !request.follow {
            return Ok(Ok(()));
        }
        tokio::select! {
            // The sender lives as long as the server.
            _ = grown.changed() => {}
            driven = responses.drive() => driven?,
        }
    }
}

/// Whether the cluster has no module or component of this name, so that following it would wait
/// forever. Without a leader that is unknown, and the local log is shown anyway.
async fn is_unknown<C: ModuleBackend>(service: &Service<C>, name: &str) -> bool {
    let modules = service.backend.module(ModuleRequest::List).await;
    modules.is_ok_and(|modules| {
        // A component that is still being uploaded has no name yet.
        let matches = |it: &pb::ModuleComponent| it.name == name || it.name.is_empty();
        !modules.modules.iter().any(|it| it.name == name) && !modules.components.iter().any(matches)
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
