//! The Raft log and membership of a restored member.
//!
//! The log starts after one entry that is already applied and purged: the initial membership. A
//! member that joins later is therefore sent a snapshot. The entry has the backup's index, so that
//! no module sees an index twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_config::{Environment, InitialCluster, InitialMember};
use prost::Message;
use proto::instar::log as pb;

use super::RestorePoint;
use crate::applied_state::AppliedId;
use crate::log::LogBatch;

/// The first contents of a restored member's files.
pub struct InitialLog {
    pub applied: AppliedId,
    /// An encoded `StoredMembership`.
    pub membership: Bytes,
    pub log: LogBatch,
}

/// Returns the same log for every member of a cluster. The first new entry follows the point.
///
/// The membership is valid because `InitialCluster::parse` rejects an empty cluster and duplicate
/// IDs, and every member is a voter.
pub fn initial_log(cluster: &InitialCluster, point: RestorePoint) -> InitialLog {
    let index = point.index;
    let members: BTreeMap<_, _> = cluster.members.iter().map(|it| (it.id, record(it))).collect();
    let voters = pb::membership::Voters { member_ids: members.keys().copied().collect() };
    let members = members.into_values().collect();
    // Term 0 and member 0: the leader that openraft names in a new cluster's first entry.
    let log_id = pb::LogId { leader: Some(pb::LeaderId::default()), index };
    let stored = pb::StoredMembership {
        log_id: Some(log_id),
        membership: Some(pb::Membership { configs: vec![voters], members }),
        removed_member_ids: Vec::new(),
        history: point.history,
        first_entries: Vec::new(),
    };
    let encoded_id = Bytes::from(log_id.encode_to_vec());
    InitialLog {
        applied: AppliedId { term: 0, leader_id: 0, index },
        membership: stored.encode_to_vec().into(),
        log: LogBatch {
            purge_through: Some((index, encoded_id.clone())),
            committed: Some(encoded_id),
            ..LogBatch::default()
        },
    }
}

fn record(member: &InitialMember) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.iter().map(ToString::to_string).collect(),
        environments: Environment::supported_names(),
        ..pb::Member::default()
    }
}
