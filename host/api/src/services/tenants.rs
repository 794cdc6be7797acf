//! The Tenants service, which the state machine serves, and the tenants' metrics.

use bytes::Bytes;
use instar_apply::internal_request;
use instar_metrics::TenantGauge;
use prost::Message;
use proto::instar::kv::request::Kind;
use proto::instar::v1 as pb;
use proto::instar::v1::change_tenant_request::Action;

use super::checks::check_metadata;
use super::kv;
use crate::backend::{IdentityBackend, KvBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, Frame, InternalRequest};
use crate::identity::Caller;
use crate::{admission, identity};

pub(crate) async fn change<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let action = decode::<pb::ChangeTenantRequest>(message)?.action();
    check_metadata(service, caller, false)?;
    let request = wire::internal_request(InternalRequest::ChangeTenant, message);
    service.backend.admit(&request)?;
    if action == Action::Create {
        check_survives_rollback(service, caller).await?;
    }
    let changed = admission::write(service, caller, request).await?;
    Ok(Frame::response(&service.header(changed.revision), &changed.body))
}

/// A rollback can happen by itself, and must not end the limits unnoticed.
async fn check_survives_rollback<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<(), Status> {
    service.backend.read_index().await?;
    identity::require_root(service, caller).await?;
    let Some(previous) = service.backend.previous_machine().await? else { return Ok(()) };
    if previous.query_local(&list_request()).is_ok() {
        return Ok(());
    }
    let message = "instar: the cluster can still roll back to a state machine without tenants: finalise the \
                   active one first (`instarctl machine finalise`)";
    Err(Status::new(Code::FailedPrecondition, message))
}

pub(crate) async fn list<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = wire::internal_request(InternalRequest::ListTenants, message);
    let admission = service.backend.admit(&request)?;
    check_metadata(service, caller, false)?;
    kv::query(service, caller, request, admission).await
}

fn list_request() -> Bytes {
    internal_request(Kind::ListTenants(pb::ListTenantsRequest::default()))
}

/// How much of each limit the tenants use. Anyone may read the metrics, so without `--metrics-tenant-names`
/// they have only the highest value.
pub(crate) fn gauges<C: IdentityBackend>(service: &Service<C>) -> Vec<TenantGauge> {
    let listed = service.backend.query_local(&list_request()).and_then(|body| {
        pb::ListTenantsResponse::decode(body)
            .map_err(|error| RequestError::Internal(error.to_string()))
    });
    let tenants = match listed {
        Ok(listed) => listed.tenants,
        Err(RequestError::Rejected(it)) if it.code == Code::Unimplemented as u32 => Vec::new(),
        Err(error) => {
            tracing::warn!(%error, "cannot read the tenants' usage");
            Vec::new()
        }
    };
    let mut gauges = Vec::new();
    for pb::Tenant { name, limits, usage, .. } in tenants {
        let (limits, usage) = (limits.unwrap_or_default(), usage.unwrap_or_default());
        let (connections, watchers) = service.tenants.open(&name);
        let tenant = if service.settings.grpc.names_tenants { name } else { String::new() };
        let all = [
            ("bytes", usage.bytes, limits.bytes),
            ("history", usage.history_bytes, limits.history_bytes),
            ("keys", usage.keys, limits.keys),
            ("leases", usage.leases, limits.leases),
            ("connections", connections, limits.connections),
            ("watchers", watchers, limits.watchers),
        ];
        gauges.extend(all.map(|(limit, used, most)| TenantGauge {
            tenant: tenant.clone(),
            limit,
            percent: used.saturating_mul(100) / most.max(1),
        }));
    }
    gauges
}
