//! What a member does about its own state being another than its peers'.
//!
//! A member that finds itself in the minority takes itself out of service: it goes on keeping the log, and applies none
//! of it. It gets a state again by installing a snapshot of a peer, and applies from its log what others have written since.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_config::logging;

use crate::apply::digests::{self, Digest, DigestComparison};
use crate::node::Node;
use crate::raft::RepairError;
use crate::raft::state_machine::SnapshotData;
use crate::raft::transport::client::PeerError;

/// How long a peer may take to answer.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

impl Node {
    /// Asks all voters for their digests, and judges this member's.
    pub async fn compare_digests(&self) -> DigestComparison {
        let membership = self.progress.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let own = self.digests.sample();
        let indices: Vec<u64> = own.iter().map(|digest| digest.index).collect();
        let ask = |peer: u64| {
            let asked = self.raft.peers().digests(peer, &indices);
            async move { tokio::time::timeout(ANSWER_PATIENCE, asked).await }
        };
        let peers = voters.iter().filter(|id| **id != self.member_id());
        let answers = join_all(peers.map(|id| ask(*id))).await;
        let decode = |sent: Vec<_>| sent.iter().filter_map(Digest::from_pb).collect();
        let answers: Vec<_> =
            answers.into_iter().filter_map(|it| it.ok()?.ok()).map(decode).collect();
        digests::judge(&own, voters.contains(&self.member_id()), voters.len(), &answers)
    }

    /// Takes this member out of service, because its state is not that of its peers.
    pub async fn quarantine(&self) {
        self.progress.set_corrupt(true);
        self.raft.hand_over().await;
    }

    /// What the leader's machine answers to a query, on a state as new as the cluster's; none if there is no leader that
    /// answers, or if it is this member.
    pub async fn ask_leader(&self, query: Bytes) -> Option<Bytes> {
        let leader_id = self.progress.leader_id().filter(|id| *id != self.member_id())?;
        match tokio::time::timeout(ANSWER_PATIENCE, self.raft.peers().query(leader_id, query)).await
        {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                logging::debug!(error = %error, "the leader does not answer");
                None
            }
            Err(_) => None,
        }
    }

    /// Replaces this member's damaged state with a peer's.
    ///
    /// # Errors
    /// All but `Alone` are worth a retry.
    pub async fn repair(&self) -> Result<(), RepairError> {
        let file = self.raft.fetch_replacement().await?;
        Ok(self.apply()?.reinstall(file).await?)
    }

    /// Replaces this member's state by the leader's. It serves again once it has applied what was written meanwhile.
    ///
    /// # Errors
    /// There is no leader, its snapshot does not arrive whole, or is too old; to be tried again.
    pub async fn reinstall(&self) -> Result<(), PeerError> {
        let leader_id = self.progress.leader_id().filter(|id| *id != self.member_id());
        let leader_id = leader_id.ok_or(PeerError::NoLeader)?;
        let received = self.raft.peers().fetch_snapshot(leader_id).await?;
        let SnapshotData::File(file) = received.snapshot.snapshot else {
            return Err(PeerError::Snapshot(std::io::Error::other("what was received is no file")));
        };
        Ok(self.apply()?.reinstall(file).await?)
    }
}
