//! etcd's membership, and the log entries that change it.
//!
//! etcd validates a change when it applies it, and skips an invalid one. So does this module.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use proto::instar::log as pb;
use serde::Deserialize;

use super::error::MemberError;
use super::log::{ConfState, Entry};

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

impl ConfChange {
    pub fn of(entry: &Entry) -> Result<Self, MemberError> {
        Self::decode(entry.data.clone()).map_err(|error| MemberError::entry(entry.index, error))
    }
}

/// A member as etcd stores, logs and lists it. Go writes an empty list as `null`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct JsonMember {
    id: u64,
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
    /// Parses the list that etcd serves to its peers at `/members`.
    pub fn from_json(list: &[u8]) -> Result<Self, serde_json::Error> {
        let mut members = Self::default();
        for json in serde_json::from_slice::<Option<Vec<JsonMember>>>(list)?.unwrap_or_default() {
            members.insert(json.id, json);
        }
        Ok(members)
    }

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

    pub fn voter_ids(&self) -> BTreeSet<u64> {
        self.present.values().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    pub fn voters(&self) -> pb::membership::Voters {
        pb::membership::Voters { member_ids: self.voter_ids().into_iter().collect() }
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
            member.name = name;
            member.client_urls = client_urls;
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

    /// Whether these are the voters and the learners of a Raft configuration.
    pub(super) fn are(&self, configuration: &ConfState) -> bool {
        self.present.values().map(|member| (member.id, member.is_learner)).eq(configuration.roles())
    }
}
