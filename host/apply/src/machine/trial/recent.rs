//! Keeps the most recent requests of a log, so that a trial can repeat them on the resulting state.
//!
//! Invariant: the selection depends only on the sequence of requests, so it is the same on every member.

use std::collections::VecDeque;

use bytes::Bytes;
use instar_config::limits::{REPLAYED_BYTES, REPLAYED_ENTRIES};
use prost::Message;
use proto::instar::kv::{Asker, Identity};

/// No change to a user, role or tenant outdates a caller with this auth revision.
const NEVER_OUTDATED: u64 = i64::MAX.cast_unsigned();

#[derive(Default)]
pub struct RecentRequests {
    requests: VecDeque<Bytes>,
    bytes: usize,
}

impl RecentRequests {
    pub fn push(&mut self, request: Bytes) {
        self.bytes += request.len();
        self.requests.push_back(request);
        while self.requests.len() as u64 > REPLAYED_ENTRIES
            || self.bytes - self.requests[0].len() >= REPLAYED_BYTES
        {
            self.bytes -= self.requests.pop_front().map_or(0, |oldest| oldest.len());
        }
    }

    /// Oldest first.
    pub fn to_repeat(&self) -> Vec<Bytes> {
        self.requests.iter().map(reauthenticated).collect()
    }
}

/// The caller keeps its permissions, but counts as newly authenticated: otherwise one change to a
/// role would have the state machine reject all earlier requests.
pub fn reauthenticated(request: &Bytes) -> Bytes {
    match Asker::decode(&request[..]) {
        Ok(Asker { identity: Some(caller), by_host }) if caller.auth_revision != 0 => {
            let identity = Some(Identity { auth_revision: NEVER_OUTDATED, ..caller });
            // In protobuf, a later field replaces an earlier one.
            [&request[..], &Asker { identity, by_host }.encode_to_vec()].concat().into()
        }
        _ => request.clone(),
    }
}
