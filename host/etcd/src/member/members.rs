//! etcd's membership, and the log entries that change it.
//!
//! etcd validates a change when it applies it, and skips an invalid one. So does this module.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use proto::instar::log as pb;
use serde::Deserialize;

use super::log::ConfState;

pub const ADD_VOTER: i32 = 0;
pub const REMOVE: i32 = 1;
pub const UPDATE: i32 = 2;
pub const ADD_LEARNER: i32 = 3;

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
pub struct ConfChange {
    #[prost(int32, tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub member_id: u64,
    /// A `JsonMember`, except in a removal.
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
}

/// A member as etcd stores and logs it. Go writes an empty list as `null`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct JsonMember {
    pub name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Members {
    pub present: BTreeMap<u64, pb::Member>,
    pub removed: BTreeSet<u64>,
}

impl Members {
    pub(super) fn insert(&mut self, id: u64, json: JsonMember) {
        let member = pb::Member {
            id,
            name: json.name,
            peer_urls: json.peer_urls.unwrap_or_default(),
            client_urls: json.client_urls.unwrap_or_default(),
            is_learner: json.is_learner,
            ..pb::Member::default()
        };
        self.present.insert(id, member);
    }

    pub fn voters(&self) -> pb::membership::Voters {
        let voters = self.present.values().filter(|member| !member.is_learner);
        pb::membership::Voters { member_ids: voters.map(|member| member.id).collect() }
    }

    /// Applies a change, unless etcd would skip it. Fails with the reason if it is malformed.
    pub(super) fn change(&mut self, change: &ConfChange, max_learners: u32) -> Result<(), String> {
        let id = change.member_id;
        if change.kind == REMOVE {
            self.remove(id);
            return Ok(());
        }
        let json: JsonMember =
            serde_json::from_slice(&change.context).map_err(|error| error.to_string())?;
        let mut others = self.present.values().filter(|member| member.id != id);
        let urls = json.peer_urls.clone().unwrap_or_default();
        let has_free_urls = others.all(|it| !it.peer_urls.iter().any(|url| urls.contains(url)));
        let learners = self.present.values().filter(|member| member.is_learner).count();
        let has_room = !json.is_learner || learners < max_learners as usize;
        let is_new = !self.removed.contains(&id) && !json.is_promotion;
        match (change.kind, self.present.get_mut(&id)) {
            (ADD_VOTER | ADD_LEARNER, Some(member)) if json.is_promotion => {
                member.is_learner = false;
            }
            (ADD_VOTER | ADD_LEARNER, None) if is_new && has_free_urls && has_room => {
                self.insert(id, json);
            }
            (UPDATE, Some(member)) if has_free_urls => member.peer_urls = urls,
            (ADD_VOTER | ADD_LEARNER | UPDATE, _) => {}
            (kind, _) => return Err(format!("it is a membership change of unknown type {kind}")),
        }
        Ok(())
    }

    pub(super) fn publish(&mut self, id: u64, name: String, client_urls: Vec<String>) {
        if let Some(member) = self.present.get_mut(&id) {
            (member.name, member.client_urls) = (name, client_urls);
        }
    }

    fn remove(&mut self, id: u64) {
        if self.present.remove(&id).is_some() {
            self.removed.insert(id);
        }
    }

    /// Makes this member the only one, for `--force-new-cluster`.
    pub(super) fn keep_only(&mut self, id: u64) {
        let others: Vec<u64> = self.present.keys().copied().filter(|other| *other != id).collect();
        others.into_iter().for_each(|other| self.remove(other));
        self.present.entry(id).or_insert(pb::Member { id, ..pb::Member::default() }).is_learner =
            false;
    }

    /// A member whose role differs from that in a snapshot, although no later entry has `changed`
    /// it. etcd 3.5 does not read the members from its database, so errors there go unnoticed.
    pub(super) fn disagreement(&self, snapshot: &ConfState, changed: &[u64]) -> Option<u64> {
        let is_learner = |id: &u64| {
            let is_learner = snapshot.learners.contains(id);
            (is_learner || snapshot.voters.contains(id)).then_some(is_learner)
        };
        let ids = self.present.keys().chain(&snapshot.voters).chain(&snapshot.learners);
        ids.filter(|id| !changed.contains(id))
            .find(|id| is_learner(id) != self.present.get(id).map(|member| member.is_learner))
            .copied()
    }
}
