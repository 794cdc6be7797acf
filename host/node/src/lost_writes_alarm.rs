//! The LOST_WRITES alarm, which reports that a member has saved writes that the cluster has lost.
//!
//! The member raises it once, and an operator disarms it. It blocks no request and fails no health check.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use instar_storage::{has_unreported_writes, set_unreported_writes};
use proto::{Alarm, AlarmKind};

use super::{Node, kv_requests};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on the Raft runtime until the alarm is raised, if one is due.
pub async fn raise_if_due(node: Arc<Node>) {
    if let Err(error) = try_raise(&node).await {
        tracing::error!(%error, "cannot use `member/replaced`, so the LOST_WRITES alarm may be missing");
    }
}

async fn try_raise(node: &Node) -> io::Result<()> {
    if !has_unreported_writes(&node.directory)? {
        return Ok(());
    }
    let alarm = Alarm { member_id: node.member_id(), kind: AlarmKind::LostWrites };
    loop {
        match node.own_handle().propose(kv_requests::raise(alarm)).await.map(|it| it.response) {
            Ok(Ok(_)) => return set_unreported_writes(&node.directory, false),
            Ok(Err(refusal)) => logging::debug!(error = refusal.message, "the alarm was rejected"),
            Err(error) => logging::debug!(%error, "the alarm is not raised yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
