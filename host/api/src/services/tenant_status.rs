//! Completes a list of tenants with data that the state machine does not return: each tenant's
//! connections, watchers and refused requests on each member, its data in modules, and which of its
//! roles give access to another tenant's keys.

use std::collections::{BTreeMap, BTreeSet};

use instar_apply::{module_slots, tenant_bytes};
use instar_node::scheduler::{Client, Work};
use instar_storage::{StorageError, View};
use proto::authpb::Permission;
use proto::instar::peer::LoadRequest;
use proto::instar::v1 as pb;

use super::load;
use crate::backend::{LoadBackend, RequestError};
use crate::context::Service;
use crate::users;

pub(super) async fn add<C: LoadBackend>(
    service: &Service<C>,
    listed: &mut pb::ListTenantsResponse,
) -> Result<(), RequestError> {
    let backend = &*service.backend;
    let request = LoadRequest { with_tenants: true, ..LoadRequest::default() };
    for (member, part) in load::ask_all(service, &request).await {
        match part.tenants {
            Some(report) => add_member(&mut listed.tenants, &member.name, report.tenants),
            // A member without a name has never started.
            None if member.name.is_empty() => {}
            None => listed.unreported_members.push(member.name),
        }
    }
    let all = users::tenants(backend)?;
    for tenant in &mut listed.tenants {
        tenant.overlaps = overlaps(backend, tenant, &all)?;
        tokio::task::yield_now().await;
    }
    let slot = backend.scheduler().admit(Client::member(), Work::ScanStep).await?;
    let tenants = std::mem::take(&mut listed.tenants);
    listed.tenants = backend.read_view(slot, move |view| with_modules(view, tenants)).await?;
    Ok(())
}

pub(super) fn add_member(tenants: &mut [pb::Tenant], member: &str, report: Vec<pb::Tenant>) {
    let mut report =
        BTreeMap::from_iter(report.into_iter().map(|it| ((it.name.clone(), it.id), it)));
    for tenant in tenants {
        let Some(reported) = report.remove(&(tenant.name.clone(), tenant.id)) else { continue };
        for mut part in reported.members {
            member.clone_into(&mut part.member);
            part.connection_limit =
                part.connection_limit.min(tenant.limits.unwrap_or_default().connections);
            if reported.limits != tenant.limits {
                part.refusals.clear();
            }
            tenant.members.push(part);
        }
    }
}

fn with_modules(
    view: &View,
    mut tenants: Vec<pb::Tenant>,
) -> Result<Vec<pb::Tenant>, StorageError> {
    for slot in module_slots(view)? {
        for tenant in &mut tenants {
            if let bytes @ 1.. = tenant_bytes(view, &slot.name, tenant)? {
                tenant.modules.push(pb::TenantInModule { module: slot.name.clone(), bytes });
            }
        }
    }
    Ok(tenants)
}

fn overlaps(
    backend: &impl LoadBackend,
    tenant: &pb::Tenant,
    all: &[pb::Tenant],
) -> Result<Vec<pb::TenantOverlap>, RequestError> {
    let mut roles = BTreeSet::from([tenant.name.clone()]);
    for user in &tenant.users {
        roles.extend(users::roles(backend, user)?);
    }
    let mut found = Vec::new();
    for role in roles {
        let permissions = users::permissions(backend, &role)?;
        let mut others = all.iter().filter(|other| other.name != tenant.name);
        if let Some(other) =
            others.find(|other| permissions.iter().any(|it| reaches(it, &other.prefix)))
        {
            found.push(pb::TenantOverlap { role, tenant: other.name.clone() });
        }
    }
    Ok(found)
}

fn reaches(Permission { key, range_end, .. }: &Permission, prefix: &[u8]) -> bool {
    key.starts_with(prefix) || **key < *prefix && (**range_end == [0] || **range_end > *prefix)
}
