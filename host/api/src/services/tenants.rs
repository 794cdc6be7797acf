//! The Tenants service, which the state machine serves, and the tenants' metrics.

use bytes::Bytes;
use instar_metrics::TenantGauge;
use instar_node::scheduler::WriteCost;
use proto::instar::v1 as pb;
use proto::instar::v1::change_tenant_request::Action;

use super::checks::check_metadata;
use super::request::{query, read};
use super::tenant_status;
use crate::admission::{self, Rate};
use crate::backend::{IdentityBackend, KvBackend, LoadBackend};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, Frame, InternalRequest};
use crate::identity::Caller;
use crate::{identity, users};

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
    let changed =
        admission::write(service, caller, request, WriteCost::NONE, Rate::Uncounted).await?;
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
    if previous.query_local(&users::tenants_request()).is_ok() {
        return Ok(());
    }
    let message = "instar: the cluster can still roll back to a state machine without tenants: finalise the \
                   active one first (`instarctl machine finalise`)";
    Err(Status::new(Code::FailedPrecondition, message))
}

pub(crate) async fn list<C: KvBackend + LoadBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = wire::internal_request(InternalRequest::ListTenants, message);
    let admission = service.backend.admit(&request)?;
    check_metadata(service, caller, false)?;
    if !decode::<pb::ListTenantsRequest>(message)?.with_status {
        return query(service, caller, request, admission).await;
    }
    let response = read(service, caller, request, admission).await?;
    let mut listed = pb::ListTenantsResponse {
        has_status: true,
        limits_modules: true,
        ..decode(&response.body)?
    };
    if !listed.tenants.is_empty() {
        tenant_status::add(service, &mut listed).await?;
    }
    Ok(service.response(response.revision, &listed))
}

/// How much of each limit the tenants use. Anyone may read the metrics, so without `--metrics-tenant-names`
/// they have only the highest value.
pub(crate) fn gauges<C: IdentityBackend>(service: &Service<C>) -> Vec<TenantGauge> {
    let mut tenants = users::tenants(&*service.backend).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the tenants' usage");
        Vec::new()
    });
    tenant_status::add_member(&mut tenants, "", service.clients.tenants.report());
    let mut gauges = Vec::new();
    for pb::Tenant { name, limits, usage, mut members, .. } in tenants {
        let (limits, usage) = (limits.unwrap_or_default(), usage.unwrap_or_default());
        let here = members.pop().unwrap_or_default();
        let tenant = if service.settings.grpc.names_tenants { name } else { String::new() };
        let all = [
            ("bytes", usage.bytes, limits.bytes),
            ("history", usage.history_bytes, limits.history_bytes),
            ("keys", usage.keys, limits.keys),
            ("leases", usage.leases, limits.leases),
            ("connections", here.connections, here.connection_limit),
            ("watchers", here.watchers, limits.watchers),
        ];
        gauges.extend(all.map(|(limit, used, most)| TenantGauge {
            tenant: tenant.clone(),
            limit,
            percent: used.saturating_mul(100) / most.max(1),
        }));
    }
    gauges
}
