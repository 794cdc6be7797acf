//! The Machine service: which state machine runs, and how another one takes its place. And the Upgrade service.
//!
//! A machine on probation has no say in who may roll it back: the previous one decides.

use bytes::{Bytes, BytesMut};
use instar_config::limits;
use instar_storage::component_digest;
use proto::instar::v1 as pb;

use super::kv::{decode, decode_streamed};
use super::quota;
use crate::api::auth::identity::{self, Caller};
use crate::api::backend::{Backend, MachineRequest};
use crate::api::grpc::call::Gone;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::Frame;
use crate::api::grpc::{Method, Service, check_metadata};
use crate::runtime::BUILT_IN;

/// Whoever may replace the machine may do anything to the data.
pub(crate) fn check_right<C>(service: &Service<C>) -> Result<(), Status> {
    if service.settings.machine_upgrades {
        return Ok(());
    }
    let message = "instar: this member serves clients on public addresses, where anybody could replace the machine: \
                   start the members with --machine-upgrades to allow it";
    Err(Status::new(Code::PermissionDenied, message))
}

pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = match method {
        Method::UpgradeStatus | Method::UpgradeFinalise => {
            return upgrade(service, method, caller).await;
        }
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
            let pb::FinaliseRequest { expected_active } = decode(message)?;
            MachineRequest::Finalise { expected_active }
        }
        _ => MachineRequest::List,
    };
    check_metadata(service, caller, false)?;
    authorise(service, caller, &request).await?;
    let changes = [Method::MachineActivate, Method::MachineRollback, Method::MachineFinalise];
    if changes.contains(&method) {
        check_right(service)?;
    }
    let machines = service.coordinator.machine(request).await?;
    Ok(Frame::message(&machines))
}

/// Refuses a caller who is not root, and an activation after which the caller would not be.
async fn authorise<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: &MachineRequest,
) -> Result<(), Status> {
    let coordinator = &service.coordinator;
    if !coordinator.is_authentication_on()? {
        return Ok(());
    }
    coordinator.read_index().await?;
    if matches!(request, MachineRequest::List | MachineRequest::Rollback { .. })
        && let Some(previous) = coordinator.previous_machine().await?
    {
        let permitted = identity::require_root_by(service, &previous, caller).await;
        // Either machine may permit a list.
        if permitted.is_ok() || *request != MachineRequest::List {
            return permitted;
        }
    }
    identity::require_root(service, caller).await?;
    if let MachineRequest::Activate { digest, .. } = request
        && let Some(candidate) = coordinator.candidate_machine(digest).await?
        && let Err(refusal) = identity::require_root_by(service, &candidate, caller).await
    {
        let message = format!(
            "instar: this machine cannot take over: it would not let you administer the cluster ({}); fix its \
             permission rules, or first grant yourself the role that it requires",
            refusal.message
        );
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(())
}

async fn upgrade<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    let status = match method {
        Method::UpgradeFinalise => service.coordinator.finalise_upgrade().await?,
        _ => service.coordinator.upgrade_status().await?,
    };
    Ok(Frame::message(&status))
}

/// Machine.Put: one answer once the whole component is in the state.
pub(crate) async fn put<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let component = match receive(service, requests).await {
        Ok(received) => received.data,
        Err(status) => return Ok(Err(status)),
    };
    let component = if component.is_empty() { Bytes::from_static(BUILT_IN) } else { component };
    let digest = Bytes::copy_from_slice(&component_digest(&component));
    let machines = match service.coordinator.machine(MachineRequest::Put(component)).await {
        Ok(machines) => machines,
        Err(error) => return Ok(Err(error.into())),
    };
    let response = pb::PutResponse { digest, machines: Some(machines) };
    responses.send(Frame::message(&response)).await?;
    Ok(Ok(()))
}

/// Machine.Shadow: how a rehearsal stands, again and again, and at last how it went. It ends with the call.
pub(crate) async fn shadow<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let request = requests.only::<pb::ShadowRequest>().await;
    let checked = request.and_then(|request| check_right(service).map(|()| request));
    let request = match checked {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let mut reports = match service.coordinator.shadow(request).await {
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

/// A component that comes in piece by piece, from someone who may bring one: all of it as one message.
pub(crate) async fn receive<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
) -> Result<pb::PutModuleRequest, Status> {
    check_right(service)?;
    let (mut component, mut grants) = (BytesMut::new(), Vec::new());
    while let Some(message) = requests.next().await? {
        // A piece of a machine is the same message, without grants.
        let piece = decode_streamed::<pb::PutModuleRequest>(&message)?;
        component.extend_from_slice(&piece.data);
        if !piece.grants.is_empty() {
            grants = piece.grants;
        }
        if component.len() > limits::COMPONENT_BYTES {
            let limit = limits::COMPONENT_BYTES;
            let message = format!("instar: the component has more than the {limit} bytes allowed");
            return Err(Status::new(Code::InvalidArgument, message));
        }
    }
    let data = component.freeze();
    quota::check_component(service, &data)?;
    Ok(pb::PutModuleRequest { data, grants })
}
