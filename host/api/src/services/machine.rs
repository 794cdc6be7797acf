//! The Machine service, which lists and replaces state machines, and the Upgrade service.
//!
//! A state machine on probation does not decide who may roll it back. The previous one does.

use bytes::{Bytes, BytesMut};
use instar_runtime::BUILT_IN;
use instar_storage::component_digest;
use proto::instar::v1 as pb;

use super::checks::check_metadata;
use super::quota;
use crate::backend::{ComponentBackend, ComponentRequest, MachineBackend, MachineRequest};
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
     state machine; start the members with --machine-upgrades to allow it";
    Err(Status::new(Code::PermissionDenied, message))
}

pub(crate) async fn unary<C: MachineBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = match method {
        Method::UpgradeStatus | Method::UpgradeFinalise => {
            return upgrade(service, method, caller).await;
        }
        Method::MachineRepair => return repair(service, caller, decode(message)?).await,
        Method::MachinePrepare => {
            MachineRequest::Prepare(decode::<pb::PrepareRequest>(message)?.digest)
        }
        Method::MachineActivate => {
            let pb::ActivateRequest { digest, expected_active } = decode(message)?;
            MachineRequest::Activate { digest, expected_active }
        }
        Method::MachineRollback => {
            let pb::RollbackRequest { expected_active } = decode(message)?;
            MachineRequest::Rollback { expected_active }
        }
        Method::MachineFinalise => {
            let pb::FinaliseRequest { expected_active, force } = decode(message)?;
            MachineRequest::Finalise { expected_active, force }
        }
        _ => MachineRequest::List,
    };
    check_metadata(service, caller, false)?;
    authorise(service, caller, &request).await?;
    let changes = [Method::MachineActivate, Method::MachineRollback, Method::MachineFinalise];
    if changes.contains(&method) {
        check_upgrades_allowed(service)?;
    }
    let machines = service.backend.machine(request).await?;
    Ok(Frame::message(&machines))
}

/// Rejects a caller that is not root, and an activation after which the caller would no longer be
/// root.
async fn authorise<C: MachineBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: &MachineRequest,
) -> Result<(), Status> {
    let backend = &service.backend;
    if !backend.is_authentication_on()? {
        return Ok(());
    }
    backend.read_index().await?;
    if matches!(request, MachineRequest::List | MachineRequest::Rollback { .. })
        && let Some(previous) = backend.previous_machine().await?
    {
        let permitted = identity::require_root_by(service, &previous, caller).await;
        // Either state machine may permit a list.
        if permitted.is_ok() || *request != MachineRequest::List {
            return permitted;
        }
    }
    identity::require_root(service, caller).await?;
    if let MachineRequest::Activate { digest, .. } = request
        && let Some(candidate) = backend.candidate_machine(digest).await?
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

/// It runs no new code, and changes only rows that are invalid, so it needs no `--machine-upgrades`.
async fn repair<C: MachineBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: pb::RepairRequest,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    Ok(Frame::message(&service.backend.repair(request.write).await?))
}

async fn upgrade<C: MachineBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    let status = match method {
        Method::UpgradeFinalise => service.backend.finalise_upgrade().await?,
        _ => service.backend.upgrade_status().await?,
    };
    Ok(Frame::message(&status))
}

/// Machine.Put: responds once the whole component is stored.
pub(crate) async fn put<C: MachineBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let component = match receive(service, requests).await {
        Ok(received) => received.data,
        Err(status) => return Ok(Err(status)),
    };
    let component = if component.is_empty() { Bytes::from_static(BUILT_IN) } else { component };
    let digest = Bytes::copy_from_slice(&component_digest(&component));
    let machines = match service.backend.machine(MachineRequest::Put(component)).await {
        Ok(machines) => machines,
        Err(error) => return Ok(Err(error.into())),
    };
    let response = pb::PutResponse { digest, machines: Some(machines) };
    responses.send(Frame::message(&response)).await?;
    Ok(Ok(()))
}

/// Machine.Get.
pub(crate) async fn get<C: MachineBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    match requests.only().await {
        Ok(pb::GetRequest { digest }) => {
            send(service, ComponentRequest::Machine { digest }, responses).await
        }
        Err(status) => Ok(Err(status)),
    }
}

/// Sends a component in chunks.
pub(crate) async fn send<C: ComponentBackend>(
    service: &Service<C>,
    request: ComponentRequest,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let (digest, mut rest) = match service.backend.component(request).await {
        Ok((digest, component)) => (Bytes::copy_from_slice(&digest), component),
        Err(error) => return Ok(Err(error.into())),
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
pub(crate) async fn shadow<C: MachineBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let request = requests.only::<pb::ShadowRequest>().await;
    let checked = request.and_then(|request| check_upgrades_allowed(service).map(|()| request));
    let request = match checked {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let mut reports = match service.backend.shadow(request).await {
        Ok(reports) => reports,
        Err(error) => return Ok(Err(error.into())),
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

/// Checks that uploads are allowed, and assembles a component from its chunks.
pub(crate) async fn receive<C: ComponentBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
) -> Result<pb::PutModuleRequest, Status> {
    check_upgrades_allowed(service)?;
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
    quota::check_component(service, &data)?;
    Ok(pb::PutModuleRequest { data, grants })
}
