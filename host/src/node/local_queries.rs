//! Queries that each member answers from its own state, so that the answers can be compared: etcd's hash checks.
//!
//! Such a query reads the whole state, so it runs on a thread of its own, and one at a time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_config::{limits, logging};
use instar_storage::Views;
use tokio::sync::Mutex;

use super::Node;
use crate::raft::status::MemberStatus;
use crate::runtime::ComponentRegistry;

/// Answers them for this member.
pub struct LocalQueries {
    views: Views,
    machines: Arc<ComponentRegistry>,
    progress: Arc<MemberStatus>,
    turn: Arc<Mutex<()>>,
}

impl LocalQueries {
    pub fn new(
        views: Views,
        machines: Arc<ComponentRegistry>,
        progress: Arc<MemberStatus>,
    ) -> Self {
        Self { views, machines, progress, turn: Arc::default() }
    }

    /// Waits briefly for an entry to be applied, and asks the machine. None if this member is out of service, or the machine
    /// rejects the query, as it does for a revision that is compacted or has not arrived.
    pub async fn answer(&self, query: Bytes, applied_index: u64) -> Option<Bytes> {
        let applied = self.progress.wait_applied(applied_index);
        // A member that lags may have the revision all the same.
        drop(tokio::time::timeout(limits::PEER_ANSWER, applied).await);
        let turn = self.turn.clone().lock_owned().await;
        if self.progress.out_of_service().is_some() {
            return None;
        }
        let (view, machines) = (self.views.latest(), self.machines.clone());
        let answered = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            machines.reader().query(&view, &query)
        });
        let answer = answered.await.ok()?;
        let answer = answer.inspect_err(|error| logging::debug!(%error, "no hash to compare"));
        answer.ok().map(|answer| answer.body)
    }
}

impl Node {
    /// Asks every other member, and returns the id and the answer of each; none of one that does not answer in time.
    pub async fn ask_each_peer(
        &self,
        query: &Bytes,
        extra_time: Duration,
    ) -> Vec<(u64, Option<Bytes>)> {
        let (membership, applied_index) =
            (self.progress.membership(), self.progress.applied_index());
        let ask = async |id: u64| {
            let asked = self.raft.peers().local_query(id, query.clone(), applied_index);
            let answer =
                tokio::time::timeout(self.raft.request_timeout() + extra_time, asked).await;
            (id, answer.ok().and_then(Result::ok).flatten())
        };
        let ids: Vec<u64> =
            membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.member_id()).collect();
        join_all(ids.into_iter().map(ask)).await
    }
}
