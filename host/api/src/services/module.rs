//! The admin methods of the Module service, which require the root role.

use bytes::Bytes;
use instar_runtime::{Export, Line, Page, Usage};
use prost::Message as _;
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::machine::{caught_up, check_upgrades_allowed, limit_to, receive, send};
use crate::admin::{Admin, module, upgrade};
use crate::backend::AdminBackend;
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;

pub(crate) async fn unary<C: AdminBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    let message = &match method {
        Method::ModuleStatistics => return Ok(Frame::message(&statistics(service))),
        Method::ModuleList
        | Method::ModuleRows
        | Method::ModuleAcknowledge
        | Method::ModuleRelease
        | Method::ModuleRollback => message.clone(),
        _ => match check_upgrades_allowed(service) {
            Ok(()) => message.clone(),
            Err(denied) => for_standard_module(service, method, message).await?.ok_or(denied)?,
        },
    };
    let admin = caught_up(service).await?;
    if !matches!(method, Method::ModuleList | Method::ModuleRows | Method::ModuleDisable) {
        upgrade::check_environment(admin.shared)?;
    }
    match method {
        Method::ModuleActivate => module::activate(admin, decode(message)?).await?,
        Method::ModuleConfigure => module::configure(admin, decode(message)?).await?,
        Method::ModuleDisable => module::disable(admin, decode(message)?).await?,
        Method::ModuleRemove => module::remove(admin, decode(message)?).await?,
        Method::ModuleDiscard => module::discard(admin, decode(message)?).await?,
        Method::ModuleRollback => roll_back(service, admin, decode(message)?).await?,
        Method::ModuleAcknowledge => module::acknowledge(admin, decode(message)?).await?,
        Method::ModuleRelease => module::release(admin, decode(message)?).await?,
        Method::ModuleRows => {
            return Ok(Frame::message(&module::rows(admin.shared, decode(message)?).await?));
        }
        _ => return Ok(Frame::message(&module::list_with_usage(admin.shared).await?)),
    }
    Ok(Frame::message(&module::list(admin.shared)?))
}

/// Returns the request if it concerns a standard module, whose code the server has anyway. An activation
/// then names its digest, so that no upload can take that module's place meanwhile.
async fn for_standard_module<C: AdminBackend>(
    service: &Service<C>,
    method: Method,
    message: &Bytes,
) -> Result<Option<Bytes>, Status> {
    if service.backend.admin().is_err() {
        return Ok(None);
    }
    let shared = caught_up(service).await?.shared;
    let mut message = message.clone();
    let digest = match method {
        Method::ModuleActivate => {
            let mut request: pb::ActivateModuleRequest = decode(&message)?;
            if request.digest.is_empty() {
                request.digest = module::default_version(shared, &request.name).await?;
            }
            message = request.encode_to_vec().into();
            request.digest
        }
        Method::ModuleDiscard => decode::<pb::DiscardUploadRequest>(&message)?.digest,
        Method::ModuleConfigure => {
            module::current_version(shared, &decode::<pb::ConfigureModuleRequest>(&message)?.name)
                .await?
        }
        // A request to remove a module has the same encoding.
        _ => {
            module::current_version(shared, &decode::<pb::DisableModuleRequest>(&message)?.name)
                .await?
        }
    };
    Ok(module::is_standard(shared, &digest).await?.then_some(message))
}

/// Where clients may not upload code, they may still return to a standard module, or undo what an
/// upgrade has done.
async fn roll_back<C: AdminBackend>(
    service: &Service<C>,
    admin: Admin<'_>,
    mut request: pb::RollbackModuleRequest,
) -> Result<(), Status> {
    let allowed = async {
        check_upgrades_allowed(service)?;
        Ok(upgrade::check_upload(admin.shared).await?)
    };
    if let Err(denied) = allowed.await {
        let replaced = match module::slot(admin.shared, &request.name)?.and_then(|it| it.rollback) {
            Some(to) if module::is_standard(admin.shared, &to.digest).await? => Some(to.digest),
            _ => upgrade::replaced_version(admin.shared, &request.name)?,
        };
        limit_to(replaced, &mut request.expected_previous, denied)?;
    }
    Ok(module::roll_back(admin, request).await?)
}

/// Module.Put: responds once the whole component is stored.
pub(crate) async fn put<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let stored = async {
        let request = receive(service, requests).await?;
        Ok(module::put(caught_up(service).await?, request).await?)
    };
    match stored.await {
        Ok(response) => responses.send(Frame::message(&response)).await.map(Ok),
        Err(status) => Ok(Err(status)),
    }
}

/// Module.Get.
pub(crate) async fn get<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let found = async {
        let request = requests.only().await?;
        Ok(module::component(caught_up(service).await?.shared, request).await?)
    };
    send(found.await, responses).await
}

fn statistics<C: AdminBackend>(service: &Service<C>) -> pb::ModuleStatistics {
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
pub(crate) async fn logs<C: AdminBackend>(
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
            "instar: there is no module {:?}: `instarctl module list` shows the existing modules",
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
async fn is_unknown<C: AdminBackend>(service: &Service<C>, name: &str) -> bool {
    let modules = caught_up(service).await.and_then(|admin| module::list(admin.shared));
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
