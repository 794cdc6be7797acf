//! Linearizable reads, by ReadIndex and nothing else.
//!
//! A lease would be stale after a voter restarts (`docs/` of openraft notwithstanding: it was reproduced), so each
//! round asks a quorum. One round serves every read that was waiting when it began; on a follower the leader is asked
//! for the index, and the read waits until it is applied here.

use std::time::Duration;

use tokio::sync::mpsc;

use super::leader_client::LeaderClient;
use crate::metrics::metrics;
use crate::raft::error::ProposeError;
use crate::raft::handle::ReadIndexBatch;

/// The task that makes the rounds, until every sender is gone. It runs on the raft runtime.
pub async fn make_rounds(
    leader: LeaderClient,
    request_timeout: Duration,
    mut rounds: mpsc::Receiver<ReadIndexBatch>,
) {
    while let Some(first) = rounds.recv().await {
        let mut waiting = vec![first];
        while let Ok(more) = rounds.try_recv() {
            waiting.push(more);
        }
        let round = async {
            let ask = |leader_id| leader.peers.read_index(leader_id);
            let index = leader.ask(|confirmed| confirmed.index, ask).await;
            leader.progress.wait_applied(index).await;
        };
        let result = tokio::time::timeout(request_timeout, round)
            .await
            .map_err(|_| ProposeError::TimedOut)
            .inspect_err(|_| metrics().operations.slow_read_indexes.inc());
        for round in waiting {
            // A shard whose runtime has ended has no readers left.
            drop(round.reply.send(result.clone()));
        }
    }
}
