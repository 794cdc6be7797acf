//! Validates the rows of the lease, alarm, member and meta buckets.

use prost::Message;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use proto::leasepb::Lease;

use super::error::RowFault;
use super::revision::Revision;

/// etcd's MaxLeaseTTL.
const LEASE_TTL_MAX_S: i64 = 9_000_000_000;
/// The size of etcd's counters in the `meta` bucket.
const COUNTER_BYTES: usize = 8;
pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";

pub fn check_lease(key: &[u8], value: &[u8]) -> Result<(), RowFault> {
    let invalid = RowFault::Unreadable("invalid lease");
    let lease = Lease::decode(value).map_err(|_| invalid.clone())?;
    if lease.id == 0 || key != lease.id.to_be_bytes() {
        return Err(invalid);
    }
    // No lower bound: both etcd and Instar raise a short TTL to their minimum.
    let longest_s = lease.ttl.max(lease.remaining_ttl);
    if longest_s <= LEASE_TTL_MAX_S && lease.remaining_ttl >= 0 {
        Ok(())
    } else {
        Err(RowFault::Ttl { ttl_s: lease.ttl, remaining_s: lease.remaining_ttl })
    }
}

/// A lease row without its checkpoint, so that the lease has its full TTL.
pub fn without_checkpoint(value: &[u8]) -> Result<Vec<u8>, prost::DecodeError> {
    Ok(Lease { remaining_ttl: 0, ..Lease::decode(value)? }.encode_to_vec())
}

pub fn check_alarm(key: &[u8], value: &[u8]) -> Result<(), RowFault> {
    let alarm = AlarmMember::decode(key).map_err(|_| RowFault::Unreadable("invalid alarm"))?;
    if !value.is_empty() {
        return Err(RowFault::Length { bytes: value.len(), expected: 0 });
    }
    if alarm.alarm == AlarmType::None as i32 { Err(RowFault::AlarmKind) } else { Ok(()) }
}

pub fn check_member(key: &[u8], value: &[u8]) -> Result<(), RowFault> {
    let id = member_id(key)?;
    let member: serde_json::Value =
        serde_json::from_slice(value).map_err(|_| RowFault::Json("a member"))?;
    let own = member.get("id").and_then(serde_json::Value::as_u64);
    let is_text = |value: &serde_json::Value| value.is_string();
    // Go encodes a nil slice as null.
    let has_urls = ["peerURLs", "clientURLs"].iter().all(|name| match member.get(name) {
        None | Some(serde_json::Value::Null) => true,
        Some(urls) => urls.as_array().is_some_and(|urls| urls.iter().all(is_text)),
    });
    match own {
        None => Err(RowFault::Json("a member")),
        Some(own) if own != id => Err(RowFault::OtherMember),
        Some(_) if !has_urls => Err(RowFault::Json("a member")),
        Some(_) => Ok(()),
    }
}

pub fn check_removed_member(key: &[u8], _: &[u8]) -> Result<(), RowFault> {
    member_id(key).map(drop)
}

/// Members are keyed by their ID in hexadecimal, without leading zeros.
pub fn member_id(key: &[u8]) -> Result<u64, RowFault> {
    let text = std::str::from_utf8(key).map_err(|_| RowFault::MemberId)?;
    let id = u64::from_str_radix(text, 16).map_err(|_| RowFault::MemberId)?;
    if format!("{id:x}") == text { Ok(id) } else { Err(RowFault::MemberId) }
}

/// Validates the `meta` bucket: the Raft position and the compaction revisions.
#[derive(Default)]
pub struct Meta {
    finished: i64,
}

impl Meta {
    /// Checks the next row. Keys ascend, so `finished` is read before `scheduled`.
    pub fn check(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowFault> {
        match key {
            b"consistent_index" | b"term" if value.len() != COUNTER_BYTES => {
                Err(RowFault::Length { bytes: value.len(), expected: COUNTER_BYTES })
            }
            b"confState" => {
                let state = serde_json::from_slice::<serde_json::Value>(value);
                if state.is_ok_and(|state| state.is_object()) {
                    Ok(())
                } else {
                    Err(RowFault::Json("a Raft configuration"))
                }
            }
            FINISHED_COMPACTION => {
                self.finished = compaction(value)?;
                Ok(())
            }
            SCHEDULED_COMPACTION => match compaction(value)? {
                scheduled if scheduled < self.finished => {
                    Err(RowFault::Compaction { finished: self.finished, scheduled })
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

fn compaction(value: &[u8]) -> Result<i64, RowFault> {
    match Revision::decode(value) {
        Some(Revision { main, is_tombstone: false, .. }) => Ok(main),
        _ => Err(RowFault::Unreadable("invalid revision value")),
    }
}
