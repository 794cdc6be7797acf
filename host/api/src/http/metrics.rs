//! /metrics and /debug/vars.

use http::{HeaderValue, StatusCode};
use instar_config::{ETCD_CLUSTER_VERSION, ETCD_VERSION, PRODUCT_VERSION};
use instar_metrics::Gauges;
use instar_net::tls::CertificateFile;
use proto::instar::v1::ModuleGauge;
use serde_json::json;

use super::response::{HttpResponse, error, reply};
use crate::backend::{IdentityBackend, MetricsBackend};
use crate::context::Service;
use crate::identity;
use crate::services::quota::reported_quota;
use crate::services::tenants;

/// The content type that promhttp uses unless the client asks for OpenMetrics.
const PROMETHEUS_TEXT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");
const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");

pub(crate) async fn metrics<C: IdentityBackend + MetricsBackend>(
    service: &Service<C>,
) -> HttpResponse {
    match instar_metrics::metrics().render(&gauges(service).await, &service.calls) {
        Ok(text) => reply(StatusCode::OK, PROMETHEUS_TEXT, text),
        Err(failure) => error(
            StatusCode::INTERNAL_SERVER_ERROR,
            &format!("failed to encode metrics: {failure}"),
        ),
    }
}

async fn gauges<C: IdentityBackend + MetricsBackend>(service: &Service<C>) -> Gauges {
    let backend = &service.backend;
    // First, because it may wait.
    let mut modules = backend.module_usage().await;
    if !service.settings.grpc.names_items {
        let contents = modules.values_mut().filter_map(|usage| usage.contents.as_mut());
        contents.for_each(|contents| keep_largest(&mut contents.gauges));
    }
    let status = backend.status();
    let own = service.settings.member_id;
    let members = backend.members().into_iter().map(|member| member.id);
    let expiry = |file: &CertificateFile| {
        (file.path().display().to_string(), file.expiry().unwrap_or_default())
    };
    Gauges {
        member_id: own,
        etcd_version: ETCD_VERSION,
        cluster_version: ETCD_CLUSTER_VERSION,
        product_version: PRODUCT_VERSION,
        has_leader: status.raft_status.leader != 0,
        is_leader: status.raft_status.leader == own,
        is_learner: status.raft_status.is_learner,
        serving: status.serving,
        // An empty store is at revision 1, but the state machine reports that only after its first
        // entry.
        revision: status.revision.max(1),
        // 0 if the state machine cannot report it.
        auth_revision: identity::user(service, "").map_or(0, |known| known.auth_revision),
        proposals_committed: status.raft_index,
        proposals_applied: status.raft_applied_index,
        proposals_pending: backend.pending_proposals(),
        queued_queries: backend.waiting_queries(),
        db_size_bytes: status.db_size_bytes,
        db_size_in_use_bytes: status.db_size_in_use_bytes,
        state_file_bytes: status.state_file_bytes,
        disk: backend.disk(),
        memory_limit_bytes: backend.memory_limit_bytes().unwrap_or(0),
        memory_used_bytes: instar_config::Caches::used_bytes().unwrap_or(0),
        backup_age_s: backend.backup_age().as_secs(),
        quota_bytes: reported_quota(&*service.backend),
        peers: members.filter(|id| *id != own).collect(),
        alarms: status.alarms.iter().map(|alarm| alarm.kind.name()).collect(),
        certificate_expiries: service.settings.certificate_files.iter().map(expiry).collect(),
        machine: backend.machine_metrics(),
        machine_status: backend.machine_status(),
        modules,
        tenants: tenants::gauges(service),
    }
}

/// Keeps the largest value of each gauge, without its item. An item's name comes from stored data.
fn keep_largest(gauges: &mut Vec<ModuleGauge>) {
    gauges.sort_by(|one, other| one.name.cmp(&other.name).then(other.value.cmp(&one.value)));
    gauges.dedup_by(|later, earlier| later.name == earlier.name);
    gauges.iter_mut().for_each(|gauge| gauge.item.clear());
}

/// Go's `expvar`, without the variables of the Go runtime.
pub(crate) fn vars<C: IdentityBackend + MetricsBackend>(service: &Service<C>) -> HttpResponse {
    let status = service.backend.status();
    let hex = |id: u64| format!("{id:x}");
    let own = service.settings.member_id;
    let leader = status.raft_status.leader;
    let state = if leader == own { "StateLeader" } else { "StateFollower" };
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let vars = json!({
        "cmdline": instar_config::without_secrets(std::env::args_os()),
        "file_descriptor_limit": limit.unwrap_or(u64::MAX),
        "raft.status": {
            "id": hex(own),
            "term": status.raft_status.raft_term,
            "lead": hex(leader),
            "raftState": state,
            "commit": status.raft_index,
            "applied": status.raft_applied_index,
        },
    });
    reply(StatusCode::OK, JSON, format!("{vars:#}\n"))
}
