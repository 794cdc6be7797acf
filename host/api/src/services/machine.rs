//! The Machine service, which lists and replaces state machines, and the Upgrade service.
//!
//! A state machine on probation does not decide who may roll it back. The previous one does.

use bytes::{Bytes, BytesMut};
use instar_apply::MachineDigest;
use instar_runtime::BUILT_IN;
use instar_storage::component_digest;
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::quota;
use crate::admin::machine_list::list_with_probes;
use crate::admin::{self, Admin, live_limits, machine, standby, upgrade};
use crate::backend::{AdminBackend, RequestError};
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::{decode, decode_streamed};
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;

/// Fails unless `--machine-upgrades` is in effect. Replacing the state machine gives full control
/// over the data.
pub(crate) fn check_upgrades_allowed<C>(service: &Service<C>) -> Result<(), Status> {
    if service.settings.machine_upgrades {
        return Ok(());
    }
    let message = "instar: this member serves clients on public addresses, where anyone could replace the \
     state machine; start the members with --machine-upgrades to allow it. Only the standard modules \
     of this release need no flag";
    Err(Status::new(Code::PermissionDenied, message))
}

/// The member, once its state has every change that was acknowledged before this call.
pub(super) async fn caught_up<C: AdminBackend>(
    service: &Service<C>,
) -> Result<Admin<'_>, RequestError> {
    service.backend.read_index().await?;
    service.backend.admin()
}

pub(crate) async fn unary<C: AdminBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    authorise(service, caller, method).await?;
    if method == Method::MachineActivate {
        check_upgrades_allowed(service)?;
    }
    let admin = service.backend.admin()?;
    if matches!(
        method,
        Method::MachinePrepare
            | Method::MachineActivate
            | Method::MachineFinalise
            | Method::MachineRepair
    ) {
        upgrade::check_environment(admin.shared)?;
    }
    match method {
        Method::UpgradeStatus => {
            return Ok(Frame::message(&upgrade::status(caught_up(service).await?.shared).await?));
        }
        Method::UpgradeFinalise => {
            return Ok(Frame::message(&upgrade::finalise(caught_up(service).await?).await?));
        }
        Method::ClusterLimits | Method::SetLimits => return live(service, method, message).await,
        Method::SkipRevisions => {
            decode::<pb::SkipRevisionsRequest>(message)?;
            upgrade::skip_revisions(caught_up(service).await?).await?;
            let response = pb::SkipRevisionsResponse::default();
            return Ok(service.response(service.backend.revision(), &response));
        }
        Method::MachineRepair => {
            return Ok(Frame::message(&machine::repair(admin, decode(message)?).await?));
        }
        Method::MachinePrepare => {
            let request: pb::PrepareRequest = decode(message)?;
            let machines = machine::prepare(admin, request.clone()).await?;
            standby::check_keeps_tenants(admin.shared, &request.digest).await?;
            return Ok(Frame::message(&machines));
        }
        Method::MachineActivate => {
            let request: pb::ActivateRequest = decode(message)?;
            check_caller_stays_root(service, caller, &request.digest).await?;
            standby::check_keeps_tenants(caught_up(service).await?.shared, &request.digest).await?;
            machine::activate(admin, request).await?;
        }
        Method::MachineRollback => {
            let mut request: pb::RollbackRequest = decode(message)?;
            check_may_end_probation(service, &mut request.expected_active).await?;
            machine::roll_back(admin, request).await?;
        }
        Method::MachineFinalise => {
            let mut request: pb::FinaliseRequest = decode(message)?;
            check_may_end_probation(service, &mut request.expected_active).await?;
            machine::finalise(admin, request).await?;
        }
        _ => service.backend.read_index().await?,
    }
    Ok(Frame::message(&list_with_probes(admin.shared).await?))
}

/// Cluster.Limits and Cluster.SetLimits.
async fn live<C: AdminBackend>(
    service: &Service<C>,
    method: Method,
    message: &Bytes,
) -> Result<Frame, Status> {
    let limits = if method == Method::SetLimits {
        let request = decode(message)?;
        live_limits::set(caught_up(service).await?, request).await?
    } else {
        decode::<pb::LimitsRequest>(message)?;
        live_limits::get(caught_up(service).await?.shared)
    };
    Ok(Frame::message(&limits))
}

/// Without `--machine-upgrades`, a client may end only the probation that an upgrade has begun.
async fn check_may_end_probation<C: AdminBackend>(
    service: &Service<C>,
    expected_active: &mut Bytes,
) -> Result<(), Status> {
    let Err(denied) = check_upgrades_allowed(service) else { return Ok(()) };
    limit_to(
        upgrade::machine_on_probation(caught_up(service).await?.shared)?,
        expected_active,
        denied,
    )
}

/// Makes a request expect the one component that it is allowed for, unless it expects another.
pub(super) fn limit_to(
    allowed: Option<Bytes>,
    expected: &mut Bytes,
    denied: Status,
) -> Result<(), Status> {
    *expected = allowed.filter(|it| expected.is_empty() || it == expected).ok_or(denied)?;
    Ok(())
}

/// Rejects a caller that is not root.
async fn authorise<C: AdminBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    method: Method,
) -> Result<(), Status> {
    let backend = &service.backend;
    if !backend.is_authentication_on()? {
        return Ok(());
    }
    if !matches!(method, Method::MachineRepair | Method::UpgradeStatus | Method::UpgradeFinalise) {
        // The state machine that decides may just have changed.
        backend.read_index().await?;
    }
    if matches!(method, Method::MachineList | Method::MachineRollback)
        && let Some(previous) = backend.previous_machine().await?
    {
        let permitted = identity::require_root_by(service, &previous, caller).await;
        // Either state machine may permit a list.
        if permitted.is_ok() || method != Method::MachineList {
            return permitted;
        }
    }
    identity::require_root(service, caller).await
}

/// Rejects an activation after which the caller would no longer be root.
async fn check_caller_stays_root<C: AdminBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    digest: &[u8],
) -> Result<(), Status> {
    if service.backend.is_authentication_on()?
        && let Some(candidate) = standby::candidate(service.backend.admin()?.shared, digest).await?
        && let Err(rejection) = identity::require_root_by(service, &candidate, caller).await
    {
        let message = format!(
            "instar: this machine cannot take over: it would not let you administer the cluster ({}); fix its \
             permission rules, or first grant yourself the role that it requires",
            rejection.message
        );
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(())
}

/// Machine.Put: responds once the whole component is stored.
pub(crate) async fn put<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let stored = async {
        check_upgrades_allowed(service)?;
        let component = receive(service, requests).await?.data;
        let component = if component.is_empty() { Bytes::from_static(BUILT_IN) } else { component };
        let digest = Bytes::copy_from_slice(&component_digest(&component));
        let admin = service.backend.admin()?;
        machine::put(admin, component).await?;
        Ok(pb::PutResponse { digest, machines: Some(list_with_probes(admin.shared).await?) })
    };
    match stored.await {
        Ok(response) => responses.send(Frame::message(&response)).await.map(Ok),
        Err(status) => Ok(Err(status)),
    }
}

/// Machine.Get.
pub(crate) async fn get<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let found = async {
        let request = requests.only().await?;
        Ok(machine::component(caught_up(service).await?.shared, request).await?)
    };
    send(found.await, responses).await
}

/// Sends a component in chunks.
pub(crate) async fn send(
    found: Result<(MachineDigest, Bytes), Status>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let (digest, mut rest) = match found {
        Ok((digest, component)) => (Bytes::copy_from_slice(&digest), component),
        Err(status) => return Ok(Err(status)),
    };
    while !rest.is_empty() {
        let data = rest.split_to(rest.len().min(limits::MACHINE_CHUNK_BYTES));
        // A module's chunk has the same encoding.
        responses.send(Frame::message(&pb::GetResponse { data, digest: digest.clone() })).await?;
    }
    Ok(Ok(()))
}

/// Machine.Shadow: streams progress reports of a shadow run, then its result. The run stops when
/// the call ends.
pub(crate) async fn shadow<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let begun = async {
        let request = requests.only().await?;
        check_upgrades_allowed(service)?;
        Ok(admin::shadow::begin(service.backend.admin()?, request).await?)
    };
    let mut reports = match begun.await {
        Ok(reports) => reports,
        Err(status) => return Ok(Err(status)),
    };
    loop {
        tokio::select! {
            report = reports.recv(), if responses.has_room() => match report {
                Some(report) => responses.push(Frame::message(&report)),
                None => return Ok(Ok(())),
            },
            driven = responses.drive() => driven?,
        }
    }
}

/// Assembles a component from its chunks.
pub(crate) async fn receive<C: AdminBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
) -> Result<pb::PutModuleRequest, Status> {
    let mut component = BytesMut::new();
    let mut grants = Vec::new();
    while let Some(message) = requests.next().await? {
        // A state machine's chunk has the same encoding, without grants.
        let chunk = decode_streamed::<pb::PutModuleRequest>(&message)?;
        component.extend_from_slice(&chunk.data);
        if !chunk.grants.is_empty() {
            grants = chunk.grants;
        }
        if component.len() > limits::COMPONENT_BYTES {
            let limit = limits::COMPONENT_BYTES;
            let message = format!("instar: the component exceeds the limit of {limit} bytes");
            return Err(Status::new(Code::InvalidArgument, message));
        }
    }
    let data = component.freeze();
    if !instar_library::is_standard(&data) {
        check_upgrades_allowed(service)?;
    }
    quota::check_component(service, &data)?;
    upgrade::check_environment(service.backend.admin()?.shared)?;
    Ok(pb::PutModuleRequest { data, grants })
}
