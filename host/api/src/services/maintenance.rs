//! The Maintenance service, except for hashes and alarms (`kv`) and MoveLeader (`cluster`).

use std::pin::pin;

use bytes::Bytes;
use instar_config::{ETCD_CLUSTER_VERSION, ETCD_VERSION};
use instar_node::scheduler::Work;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::{Alarm, etcdserverpb as pb};

use super::checks::{check_metadata, check_stream_metadata};
use super::quota::reported_quota;
use crate::admission::{self, Rate};
use crate::backend::{BackupStream, MaintenanceBackend, StatusBackend};
use crate::context::Service;
use crate::grpc::call::{Disconnected, Responder, unless_disconnected};
use crate::grpc::decode::{decode, decode_streamed};
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;

/// A backup that waits longer for its turn is logged.
const BACKUP_WAIT_LOGGED: std::time::Duration = std::time::Duration::from_secs(2);

/// Maintenance.Status: this member's local view, which needs no leader.
pub(crate) async fn status<C: MaintenanceBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<pb::StatusRequest>(message)?;
    check_metadata(service, caller, true)?;
    identity::require_authenticated(service, caller).await?;
    let mut status = own_status(service);
    if super::kv::hides_lost_writes(caller) {
        status.errors.retain(|error| !error.contains(proto::AlarmKind::LostWrites.name()));
    }
    Ok(Frame::message(&status))
}

pub(super) fn own_status<C: StatusBackend>(service: &Service<C>) -> pb::StatusResponse {
    let status = service.backend.status();
    let mut errors = Vec::new();
    if status.raft_status.leader == 0 {
        errors.push("etcdserver: no leader".to_owned());
    }
    errors.extend(status.alarms.iter().map(alarm_text));
    errors.extend(status.error.or_else(|| service.backend.write_room().shortage()));
    let header = pb::ResponseHeader {
        cluster_id: service.settings.cluster_id,
        member_id: service.settings.member_id,
        revision: status.revision as i64,
        raft_term: status.raft_status.raft_term,
    };
    pb::StatusResponse {
        header: Some(header),
        version: ETCD_VERSION.to_owned(),
        db_size: status.db_size_bytes as i64,
        leader: status.raft_status.leader,
        raft_index: status.raft_index,
        raft_term: status.raft_status.raft_term,
        raft_applied_index: status.raft_applied_index,
        errors,
        db_size_in_use: status.db_size_in_use_bytes as i64,
        is_learner: status.raft_status.is_learner,
        storage_version: ETCD_CLUSTER_VERSION.to_owned(),
        db_size_quota: reported_quota(&*service.backend),
        downgrade_info: Some(pb::DowngradeInfo::default()),
    }
}

/// Formats an alarm as Go prints the message.
fn alarm_text(alarm: &Alarm) -> String {
    format!("memberID:{} alarm:{} ", alarm.member_id, alarm.kind.name())
}

/// Maintenance.Defragment: affects only this member. As in etcd, the response has no header.
pub(crate) async fn defragment<C: MaintenanceBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<pb::DefragmentRequest>(message)?;
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    tracing::info!("starting defragment");
    if let Err(error) = service.backend.defragment().await {
        let status = Status::from(error);
        tracing::warn!(error = status.message, "failed to defragment");
        return Err(status);
    }
    tracing::info!("finished defragment");
    Ok(Frame::plain(Bytes::new()))
}

/// Maintenance.Snapshot: streams a database file in etcd's format, followed by its SHA-256, as etcd
/// does. Learners serve it too.
pub(crate) async fn snapshot<C: MaintenanceBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    responder: &mut Responder<'_>,
) -> Result<Result<(), Status>, Disconnected> {
    let checked = decode_streamed::<pb::SnapshotRequest>(message)
        .and_then(|_| check_stream_metadata(service, caller, true));
    let permitted = match checked {
        Ok(()) => identity::require_root(service, caller).await,
        Err(status) => Err(status),
    };
    if let Err(status) = permitted {
        return Ok(Err(status));
    }
    let written = async {
        let principal = identity::principal(service, caller).await?;
        let mut admitted =
            pin!(admission::admit(service, caller, principal, Work::Backup, Rate::Uncounted));
        let (_, slot) = match tokio::time::timeout(BACKUP_WAIT_LOGGED, &mut admitted).await {
            Ok(admitted) => admitted?,
            Err(_) => {
                tracing::warn!("a backup waits until an earlier one has ended");
                admitted.await?
            }
        };
        Ok(service.backend.snapshot(slot).await?)
    };
    let backup = match unless_disconnected(responder, pin!(written)).await? {
        Ok(backup) => backup,
        Err(status) => return Ok(Err(status)),
    };
    let (size_bytes, started) = (backup.size_bytes, std::time::Instant::now());
    tracing::info!("total-bytes" = size_bytes, "sending database snapshot to client");
    let sent = send_backup(backup, responder).await;
    let error = match &sent {
        Ok(Ok(())) => {
            let took = started.elapsed();
            service.backend.record_backup().await;
            tracing::info!(
                "total-bytes" = size_bytes,
                ?took,
                "successfully sent database snapshot to client"
            );
            return sent;
        }
        Ok(Err(status)) => &status.message[..],
        Err(_) => "the client has cancelled it, or has read nothing for a minute",
    };
    tracing::warn!(error, "failed to send database snapshot to client");
    sent
}

async fn send_backup(
    BackupStream { size_bytes, mut chunks }: BackupStream,
    responder: &mut Responder<'_>,
) -> Result<Result<(), Status>, Disconnected> {
    let mut remaining_bytes = size_bytes;
    let failure = loop {
        let chunk = match unless_disconnected(responder, pin!(chunks.recv())).await? {
            Some(Ok(chunk)) => chunk,
            Some(Err(error)) => break error.to_string(),
            None => break "its thread has ended".to_owned(),
        };
        // The checksum follows the database.
        if remaining_bytes == 0 {
            return responder.message(snapshot_response(0, chunk)).await.map(Ok);
        }
        for blob in chunk.chunks(limits::CLIENT_SNAPSHOT_CHUNK_BYTES) {
            remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            let response = snapshot_response(remaining_bytes, chunk.slice_ref(blob));
            responder.message(response).await?;
        }
    };
    Ok(Err(Status::new(Code::Internal, format!("instar: the snapshot has failed: {failure}"))))
}

fn snapshot_response(remaining_bytes: u64, blob: Bytes) -> Frame {
    let version = ETCD_CLUSTER_VERSION.to_owned();
    let response = pb::SnapshotResponse { header: None, remaining_bytes, blob, version };
    Frame::message(&response).scheduled()
}

/// Maintenance.Downgrade. There is no earlier version to downgrade to, so every target is invalid
/// and no downgrade is ever in progress. Cancelling succeeds anyway, as in etcd.
pub(crate) async fn downgrade<C: MaintenanceBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::DowngradeRequest>(message)?;
    check_metadata(service, caller, false)?;
    identity::require_root(service, caller).await?;
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
            if !is_version(&request.version) {
                let message = "etcdserver: wrong downgrade target version format";
                return Err(Status::new(Code::InvalidArgument, message));
            }
            service.backend.read_index().await?;
            let message = "etcdserver: invalid downgrade target version";
            Err(Status::new(Code::InvalidArgument, message))
        }
        Ok(DowngradeAction::Cancel) => {
            service.backend.read_index().await?;
            let minor = ETCD_CLUSTER_VERSION.rsplit_once('.').map_or("", |(minor, _)| minor);
            let response = pb::DowngradeResponse { header: None, version: minor.to_owned() };
            let revision = service.backend.status().revision;
            Ok(service.response(revision, &response))
        }
        Err(_) => Err(Status::new(Code::Unknown, "etcdserver: unknown method")),
    }
}

/// Whether the text is a semantic version, or `major.minor`.
fn is_version(text: &str) -> bool {
    let is_semantic = |text: &str| {
        let (text, metadata) = text.split_once('+').unwrap_or((text, "-"));
        let (numbers, pre_release) = text.split_once('-').unwrap_or((text, "-"));
        let is_suffix = |suffix: &str| {
            let is_known = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
            suffix.bytes().all(is_known)
        };
        let numbers: Vec<&str> = numbers.split('.').collect();
        let is_number = |text: &&str| {
            text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<i64>().is_ok()
        };
        numbers.len() == 3
            && numbers.iter().all(is_number)
            && is_suffix(pre_release)
            && is_suffix(metadata)
    };
    is_semantic(text) || is_semantic(&format!("{text}.0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_recognised() {
        for text in ["3.6", "3.6.0", "0.0.0", "3.7.1-rc.0", "3.7.1+a.b", "3.6.0-", "03.6", "99.99"]
        {
            assert!(is_version(text), "{text}");
        }
        for text in ["", "3", "3.", "a.b", "3.6.0.1", "v3.6", "3.6.x", "-3.6", "3..6"] {
            assert!(!is_version(text), "{text}");
        }
    }
}
