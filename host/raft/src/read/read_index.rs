//! Linearizable reads, using ReadIndex only.
//!
//! Lease reads are not used: despite openraft's documentation, they can return stale data after a voter
//! restarts. Each round therefore contacts a quorum, and serves all reads that were waiting when the round
//! began. A follower gets the read index from the leader, and waits until it has applied that index.

use std::time::Duration;

use instar_env::Bug;
use instar_metrics::metrics;
use tokio::sync::mpsc;

use super::leader_client::LeaderClient;
use crate::error::ProposeError;
use crate::handle::ReadIndexBatch;

/// Runs ReadIndex rounds on the Raft runtime until all senders are gone.
pub async fn serve_reads(
    leader: LeaderClient,
    request_timeout: Duration,
    mut batches: mpsc::Receiver<ReadIndexBatch>,
) {
    while let Some(first) = batches.recv().await {
        let mut waiting = vec![first];
        while let Ok(more) = batches.try_recv() {
            waiting.push(more);
        }
        let round = async {
            if Bug::ReplicaReadsLocally.is_planted() && leader.peers().status().members.is_replica()
            {
                return;
            }
            let request = |leader_id, vote| leader.peers().read_index(leader_id, vote);
            let index = leader.request(|confirmed| confirmed.index, request).await;
            if !Bug::ReadBeforeApply.is_planted() {
                leader.peers().status().indices.wait_applied(index).await;
            }
        };
        let result = tokio::time::timeout(request_timeout, round)
            .await
            .map_err(|_| ProposeError::TimedOut)
            .inspect_err(|_| metrics().operations.slow_read_indexes.inc());
        if Bug::ReadJoinsEarlierRound.is_planted() {
            waiting.extend(batches.try_recv());
        }
        for batch in waiting {
            // A handle whose runtime has stopped has no readers left.
            drop(batch.reply.send(result.clone()));
        }
    }
}
