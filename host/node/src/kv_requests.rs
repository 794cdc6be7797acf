//! Encodes the internal requests that a member sends to the KV machine, and decodes their
//! responses.

use bytes::Bytes;
use instar_apply::{internal_identity, internal_request};
use prost::Message;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;
use proto::{Alarm, AlarmKind};

pub(crate) fn etcd(request: InternalRaftRequest) -> Bytes {
    internal_request(kv::request::Kind::Etcd(request))
}

/// A query for all alarms.
pub fn list_alarms() -> Bytes {
    let alarm = Some(pb::AlarmRequest::default());
    etcd(InternalRaftRequest { alarm, ..Default::default() })
}

/// Decodes the response to `list_alarms`. Unknown alarm kinds are omitted.
pub fn alarms(body: &[u8]) -> Vec<Alarm> {
    let response = pb::AlarmResponse::decode(body).unwrap_or_default();
    let alarm = |member: &pb::AlarmMember| {
        Some(Alarm { member_id: member.member_id, kind: AlarmKind::from_number(member.alarm)? })
    };
    response.alarms.iter().filter_map(alarm).collect()
}

/// The command that raises an alarm.
pub fn raise(alarm: Alarm) -> Bytes {
    change(alarm, pb::alarm_request::AlarmAction::Activate)
}

/// The command that disarms an alarm.
pub fn disarm(alarm: Alarm) -> Bytes {
    change(alarm, pb::alarm_request::AlarmAction::Deactivate)
}

fn change(alarm: Alarm, action: pb::alarm_request::AlarmAction) -> Bytes {
    let Alarm { member_id, kind } = alarm;
    let alarm = pb::AlarmRequest { action: action.into(), member_id, alarm: kind.number() };
    etcd(InternalRaftRequest { alarm: Some(alarm), ..Default::default() })
}

/// The command that compacts up to a revision.
pub fn compact(revision: i64) -> Bytes {
    let compaction = Some(pb::CompactionRequest { revision, physical: false });
    etcd(InternalRaftRequest { compaction, ..Default::default() })
}

/// A query for the hash of the stored rows up to a revision. The hash that a compaction has
/// recorded would not show damage since then.
pub fn hash_kv(revision: i64) -> Bytes {
    const HASH_KV_FIELD: u32 = 4;
    let mut hash = pb::HashKvRequest { revision }.encode_to_vec();
    hash.extend(kv::HashKvOptions { from_rows: true }.encode_to_vec());
    let mut request = Vec::new();
    prost::encoding::bytes::encode(HASH_KV_FIELD, &hash, &mut request);
    request.extend(internal_identity());
    request.into()
}

/// A query for the progress of compaction.
pub fn compaction_progress() -> Bytes {
    internal_request(kv::request::Kind::CompactionStep(kv::CompactionStep::default()))
}

/// Decodes the response to `compaction_progress`: the last revision whose compaction has removed
/// all its rows.
pub fn finished_compaction(body: &[u8]) -> Option<i64> {
    kv::CompactionProgress::decode(body).ok().map(|status| status.finished_revision)
}

/// Decodes the response to `compaction_progress`: whether a compaction has rows left to remove.
pub fn is_compacting(body: &[u8]) -> bool {
    kv::CompactionProgress::decode(body).is_ok_and(|status| status.pending)
}
