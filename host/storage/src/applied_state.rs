//! The applied state (etcd: consistent index), which is committed atomically with the tables.
//!
//! Its encoding, with little-endian numbers:
//!
//! - Offset 0, 1 byte: the version, 1 to 4, the format of the state file.
//! - Offset 1, 1 byte: 1 if an entry has been applied. Otherwise 0, and the next three fields are 0.
//! - Offset 2, 8 bytes: term of the last applied entry.
//! - Offset 10, 8 bytes: ID of the leader that created that entry.
//! - Offset 18, 8 bytes: index of that entry.
//! - Offset 26, 8 bytes: replicated time, in milliseconds.
//! - Offset 34, 8 bytes: the state machine's revision.
//! - Offset 42, 16 bytes: the digest.
//! - Offset 58, 32 bytes: SHA-256 of the state machine that is active after that entry. Zeros before the first entry.
//! - Offset 90, the rest: `instar.log.StoredMembership`, with the membership, the IDs of all members ever removed, and
//!   from `instar/9` on the history.

use bytes::Bytes;
pub use instar_config::StateFormat;

/// The ID of an applied log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedId {
    pub term: u64,
    /// The member that was leader when the entry was proposed.
    pub leader_id: u64,
    pub index: u64,
}

/// The position of the state in the log. It is written in the same transaction as the rows that it
/// describes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedState {
    /// The last applied entry; `None` in a new state.
    pub applied: Option<AppliedId>,
    /// The membership as of that entry. Opaque here: the Raft layer encodes it.
    pub membership: Bytes,
    /// Replicated time of that entry, in milliseconds.
    pub time_ms: u64,
    /// The state machine's revision after that entry.
    pub revision: u64,
    /// A running XXH3-128 hash of the writes, responses and events of all applied entries.
    pub digest: u128,
    /// SHA-256 of the state machine that applied that entry.
    pub machine: [u8; 32],
    pub format: StateFormat,
}

const FIXED_BYTES: usize = 1 + 1 + 24 + 8 + 8 + 16 + 32;

impl AppliedState {
    /// The index of the last applied entry; 0 in a new state.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index)
    }

    /// Encodes the on-disk form, which the header of this file describes.
    pub fn encode(&self) -> Vec<u8> {
        let applied = self.applied.unwrap_or(AppliedId { term: 0, leader_id: 0, index: 0 });
        let mut out = Vec::with_capacity(FIXED_BYTES + self.membership.len());
        out.push(self.format as u8);
        out.push(u8::from(self.applied.is_some()));
        for number in [applied.term, applied.leader_id, applied.index, self.time_ms, self.revision]
        {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.digest.to_le_bytes());
        out.extend_from_slice(&self.machine);
        out.extend_from_slice(&self.membership);
        out
    }

    /// Returns `None` if the bytes are malformed or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (fixed, membership) = bytes.split_at_checked(FIXED_BYTES)?;
        let number = |at: usize| fixed.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
        let format = [StateFormat::V1, StateFormat::V2, StateFormat::V3, StateFormat::V4]
            .into_iter()
            .find(|it| *it as u8 == fixed[0])?;
        if fixed[1] > 1 {
            return None;
        }
        let applied = AppliedId { term: number(2)?, leader_id: number(10)?, index: number(18)? };
        Some(Self {
            applied: (fixed[1] == 1).then_some(applied),
            time_ms: number(26)?,
            revision: number(34)?,
            digest: u128::from_le_bytes(fixed.get(42..58)?.try_into().ok()?),
            machine: fixed.get(58..90)?.try_into().ok()?,
            membership: Bytes::copy_from_slice(membership),
            format,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips() {
        let applied_state = AppliedState {
            applied: Some(AppliedId { term: 3, leader_id: u64::MAX, index: 77 }),
            membership: Bytes::from_static(b"members"),
            time_ms: 5,
            revision: 9,
            digest: u128::MAX - 1,
            machine: [7; 32],
            format: StateFormat::V2,
        };
        assert_eq!(AppliedState::decode(&applied_state.encode()), Some(applied_state));
        assert_eq!(
            AppliedState::decode(&AppliedState::default().encode()),
            Some(AppliedState::default())
        );
        assert_eq!(AppliedState::decode(b"short"), None);
    }
}
