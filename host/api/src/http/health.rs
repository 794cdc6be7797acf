//! /health, /livez and /readyz, with etcd's texts (server/etcdserver/api/etcdhttp/health.go).

use bytes::Bytes;
use http::StatusCode;
use instar_metrics::metrics;
use prost::Message;
use proto::AlarmKind;
use proto::etcdserverpb::RangeRequest;
use proto::instar::v1::ServingState;

use super::query::Query;
use super::response::{HttpResponse, TEXT, error, reply, text_without_sniffing};
use crate::backend::{KvBackend, NodeStatus, RaftStatus, RequestError, StatusBackend};
use crate::context::Service;
use crate::grpc::wire::{self, EtcdRequest};
use crate::identity::Principal;

/// `/health`: requires no alarm, a leader and a successful read. `?serializable=true` checks only
/// this member.
pub(crate) async fn health<C: KvBackend + StatusBackend>(
    service: &Service<C>,
    query: &Query,
) -> HttpResponse {
    let serializable = query.first("serializable") == Some("true");
    let excludes_space = query.has("exclude", AlarmKind::NoSpace.name());
    let status = service.backend.status();
    // Liveness probes use these options, and a restart frees no space and repairs no network.
    let is_excluded = match status.serving {
        ServingState::DiskFull => excludes_space,
        ServingState::NoEntries | ServingState::CannotCommit => serializable,
        _ => false,
    };
    // Another member's stall does not make this one unhealthy. If this one is stalled, the read
    // reports why.
    let alarms = status
        .alarms
        .iter()
        .filter(|alarm| matches!(alarm.kind, AlarmKind::NoSpace | AlarmKind::Corrupt));
    let alarm = { alarms }.find(|alarm| !query.has("exclude", alarm.kind.name()));
    // Such a member may also lack room or report no leader, but that is not the cause.
    let stops_requests =
        !status.serving.stores_entries() || status.serving == ServingState::CannotCommit;
    let reason = if let Some(alarm) = alarm {
        format!("ALARM {}", alarm.kind.name())
    } else if let Some(fault) = status.error.clone().filter(|_| stops_requests && !is_excluded) {
        fault
    } else if let Some(shortage) = service.backend.write_room().shortage()
        && !excludes_space
    {
        shortage
    } else if !serializable && status.raft_status.leader == 0 {
        "RAFT NO LEADER".to_owned()
    } else {
        match read(service, serializable).await {
            Ok(()) => status.error.filter(|_| !is_excluded).unwrap_or_default(),
            Err(error) => format!("RANGE ERROR:{error}"),
        }
    };
    let is_healthy = reason.is_empty();
    let body = format!(
        r#"{{"health":"{is_healthy}","reason":{}}}"#,
        serde_json::Value::from(reason.as_str())
    );
    if is_healthy {
        metrics().health.success.inc();
        return reply(StatusCode::OK, TEXT, body);
    }
    metrics().health.failures.inc();
    tracing::warn!(output = body, "status-code" = 503, "/health error");
    error(StatusCode::SERVICE_UNAVAILABLE, &body)
}

/// Reads a key that does not exist.
async fn read<C: KvBackend + StatusBackend>(
    service: &Service<C>,
    serializable: bool,
) -> Result<(), RequestError> {
    let range = RangeRequest {
        key: Bytes::from_static(b"\0"),
        limit: 1,
        keys_only: true,
        serializable,
        ..Default::default()
    };
    let request = wire::etcd_request(EtcdRequest::Range, &range.encode_to_vec());
    let request = Principal::host().attach(request);
    if !serializable {
        service.backend.read_index().await?;
    }
    service.backend.query(request).await.map(|_| ())
}

/// The individual checks of /livez and /readyz.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// Why a check failed. The fixed texts match etcd.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Read(#[from] RequestError),
    /// `NodeStatus::error` or `NodeStatus::awaited`.
    #[error("{0}")]
    Member(String),
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
    #[error("this replica is cut off from the leader, so its data may be stale")]
    CutOff,
}

impl Check {
    const LIVEZ: &[Check] = &[Check::SerializableRead];
    const READYZ: &[Check] = &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ];

    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    /// The checks that a path selects: all of /livez or /readyz, or a single one. Empty for any
    /// other path.
    pub(crate) fn under(path: &str) -> &'static [Check] {
        let Some((root, checks)) = [("/livez", Check::LIVEZ), ("/readyz", Check::READYZ)]
            .into_iter()
            .find(|(root, _)| path.starts_with(root))
        else {
            return &[];
        };
        match path[root.len()..].strip_prefix('/') {
            None if path.len() == root.len() => checks,
            None => &[],
            Some(name) => match checks.iter().position(|check| check.name() == name) {
                Some(at) => &checks[at..=at],
                None => &[],
            },
        }
    }

    fn record(self, path: &str, is_ok: bool) {
        let kind = if path.starts_with("/livez") { "livez" } else { "readyz" };
        let status = if is_ok { "success" } else { "error" };
        metrics().health.check.with_label_values(&[kind, self.name()]).set(is_ok.into());
        metrics().health.checks.with_label_values(&[kind, self.name(), status]).inc();
    }

    async fn run<C: KvBackend + StatusBackend>(
        self,
        service: &Service<C>,
    ) -> Result<(), CheckError> {
        let backend = &service.backend;
        let read = |serializable| read(service, serializable);
        match self {
            Check::SerializableRead => Ok(read(true).await?),
            Check::LinearizableRead => {
                // The read would fail too, but only after a probe's timeout.
                if let RaftStatus { is_replica: true, leader: 0, .. } = backend.raft_status() {
                    return Err(CheckError::CutOff);
                }
                let NodeStatus { serving, error, awaited, .. } = backend.status();
                if let Some(reason) =
                    error.clone().filter(|_| !serving.stores_entries()).or(awaited)
                {
                    return Err(CheckError::Member(reason));
                }
                read(false).await?;
                // A leader that cannot commit can still read.
                error.map_or(Ok(()), |error| Err(CheckError::Member(error)))
            }
            Check::DataCorruption => {
                let alarms = backend.status().alarms;
                if alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                    Err(CheckError::Corrupt)
                } else {
                    Ok(())
                }
            }
            Check::NonLearner if backend.raft_status().is_restricted() => Err(CheckError::Learner),
            Check::NonLearner => Ok(()),
        }
    }
}

pub(crate) async fn run_checks<C: KvBackend + StatusBackend>(
    service: &Service<C>,
    path: &str,
    checks: &[Check],
    query: &Query,
) -> HttpResponse {
    // As in etcd, a path that names one check cannot exclude it.
    let is_root = path.rfind('/') == Some(0);
    let mut reason = String::new();
    let mut failed = false;
    for check in checks {
        if is_root && query.has("exclude", check.name()) {
            continue;
        }
        let result = check.run(service).await;
        check.record(path, result.is_ok());
        match result {
            Ok(()) => reason.push_str(&format!("[+]{} ok\n", check.name())),
            Err(error) => {
                failed = true;
                reason.push_str(&format!("[-]{} failed: {error}\n", check.name()));
            }
        }
    }
    if failed {
        tracing::warn!(path, reason, "status-code" = 503, "Health check error");
        return error(StatusCode::SERVICE_UNAVAILABLE, &reason);
    }
    let verbose = query.first("verbose").is_some();
    let body = if verbose { reason + "ok\n" } else { "ok\n".to_owned() };
    text_without_sniffing(StatusCode::OK, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_select_checks() {
        assert_eq!(Check::under("/livez"), Check::LIVEZ);
        assert_eq!(Check::under("/readyz"), Check::READYZ);
        assert_eq!(Check::under("/readyz/non_learner"), [Check::NonLearner]);
        for path in
            ["/livez/", "/livez/non_learner", "/livezz", "/readyz/non_learner/", "/", "", "/health"]
        {
            assert_eq!(Check::under(path), [], "{path}");
        }
    }
}
