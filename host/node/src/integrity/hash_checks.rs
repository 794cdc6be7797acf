//! etcd's corruption checks, which compare HashKV between members: at startup
//! (`InitialCorruptCheck`), periodically (`--corrupt-check-time`), and after compactions
//! (`CompactHashCheck`). All are off by default.
//!
//! They find rows that differ although every checksum is valid, such as damage that an earlier
//! version copied. As in etcd, hashes are compared only at the same revision and compact revision,
//! and a member that does not respond is skipped.

use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_config::HashChecksConfig;
use prost::Message;
use proto::etcdserverpb::HashKvResponse;
use proto::{Alarm, AlarmKind};

use crate::peer_queries::query_each_peer;
use crate::{LocalQueries, Node, kv_requests};

/// The member id in an alarm if the corrupt member is unknown.
const UNKNOWN_MEMBER: u64 = 0;

/// The startup check found a peer whose keys have a different hash at this revision.
#[derive(Debug, thiserror::Error)]
#[error(
    "the keys of member {member:x} differ from those of member {peer:x} at revision {revision}"
)]
pub struct InconsistentHash {
    pub member: u64,
    pub peer: u64,
    pub revision: i64,
}

/// The checks of one member.
pub struct HashChecks {
    pub node: Arc<Node>,
    pub own: LocalQueries,
}

/// The hashes of one revision.
struct Comparison {
    revision: i64,
    /// (member id, hash) of the comparable members, this member first.
    hashes: Vec<(u64, u32)>,
    members: usize,
}

impl Comparison {
    /// The members whose hash differs from the majority's.
    fn suspects(&self) -> Vec<u64> {
        let count = |hash: u32| self.hashes.iter().filter(|(_, other)| *other == hash).count();
        let is_good =
            |hash: &u32| count(*hash) > self.members / 2 || count(*hash) == self.hashes.len();
        match self.hashes.iter().map(|(_, hash)| *hash).find(is_good) {
            Some(good) => self.hashes.iter().filter(|it| it.1 != good).map(|it| it.0).collect(),
            None => vec![UNKNOWN_MEMBER],
        }
    }
}

impl HashChecks {
    /// Runs the startup check, and spawns the others on the current runtime.
    ///
    /// # Errors
    /// A peer has a different hash, so this member must not serve.
    pub async fn start(self, config: HashChecksConfig) -> Result<(), InconsistentHash> {
        if config.at_start
            && let Some(comparison) = self.compare().await
        {
            let (own_id, own) = comparison.hashes[0];
            if let Some((peer, _)) = comparison.hashes.iter().find(|(_, hash)| *hash != own) {
                let revision = comparison.revision;
                return Err(InconsistentHash { member: own_id, peer: *peer, revision });
            }
            let peers = comparison.hashes.len() - 1;
            let unchecked = comparison.members - comparison.hashes.len();
            if unchecked > 0 {
                tracing::warn!(
                    unchecked,
                    "some peers gave no hash for the initial corruption check"
                );
            }
            tracing::info!(peers, "initial corruption checking passed; no corruption");
        }
        let checks = Arc::new(self);
        if let Some(interval) = config.periodic {
            tokio::spawn(checks.clone().periodically(interval));
        }
        if let Some(interval) = config.after_compaction {
            tokio::spawn(checks.after_compactions(interval));
        }
        Ok(())
    }

    async fn periodically(self: Arc<Self>, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            if self.node.status.leader.leads() {
                self.check("finished peer corruption check").await;
            }
        }
    }

    async fn after_compactions(self: Arc<Self>, interval: Duration) {
        let mut checked = 0;
        loop {
            tokio::time::sleep(interval).await;
            let progress = self.own.query(kv_requests::compaction_progress(), 0).await;
            let finished = progress.and_then(|body| kv_requests::finished_compaction(&body));
            if let Some(finished) = finished.filter(|finished| *finished > checked)
                && self.node.status.leader.leads()
                && self.check("finished compaction hash check").await
            {
                checked = finished;
            }
        }
    }

    /// Raises the CORRUPT alarm for each member that differs. Returns true if all members were
    /// compared.
    async fn check(&self, finished: &str) -> bool {
        let Some(comparison) = self.compare().await else { return false };
        let Comparison { revision, ref hashes, members } = comparison;
        for member_id in comparison.suspects() {
            tracing::error!(
                member = format!("{member_id:x}"),
                revision,
                "the keys of the named member differ from the majority's (member 0 means that \
                 there is no majority); stop that member, delete its member/state.redb, start it, \
                 and run `alarm disarm`"
            );
            let alarm = Alarm { member_id, kind: AlarmKind::Corrupt };
            self.node.propose_unattended(kv_requests::raise(alarm));
        }
        tracing::info!(revision, peers = hashes.len() - 1, "{finished}");
        hashes.len() == members
    }

    /// Returns `None` if this member has no hash because it is out of service.
    async fn compare(&self) -> Option<Comparison> {
        let started = Instant::now();
        let own = self.own.query(kv_requests::hash_kv(0), 0).await?;
        let own = HashKvResponse::decode(own).ok()?;
        let query = kv_requests::hash_kv(own.hash_revision);
        // Peers take about as long as this member did.
        let raft = &self.node.raft;
        let status = &self.node.status;
        let responses = query_each_peer(raft, status, &query, started.elapsed() * 2).await;
        let members = responses.len() + 1;
        let comparable = responses.into_iter().filter_map(|(id, reply)| {
            let other = HashKvResponse::decode(reply?).ok()?;
            (other.compact_revision == own.compact_revision).then_some((id, other.hash))
        });
        let hashes = [(self.node.member_id(), own.hash)].into_iter().chain(comparable).collect();
        Some(Comparison { revision: own.hash_revision, hashes, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minority_is_suspected() {
        let suspects = |hashes: &[u32], members| {
            let hashes = (1..).zip(hashes.iter().copied()).collect();
            Comparison { revision: 1, hashes, members }.suspects()
        };
        assert_eq!(suspects(&[7, 7, 7], 3), [0u64; 0]);
        assert_eq!(suspects(&[7], 3), [0u64; 0], "no peer responded");
        assert_eq!(suspects(&[7, 8, 7], 3), [2]);
        assert_eq!(suspects(&[8, 7, 7], 3), [1], "the leader itself");
        assert_eq!(suspects(&[7, 8], 3), [UNKNOWN_MEMBER]);
        assert_eq!(suspects(&[7, 8, 7, 9, 7], 5), [2, 4]);
    }
}
