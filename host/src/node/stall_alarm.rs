//! The STALLED alarm, which reports that a member cannot run the active machine or a module.
//!
//! It makes the stall visible on every member, and blocks no requests. The stalled member raises
//! and clears it itself. A replica does not raise it: for `etcdctl endpoint health`, any alarm makes
//! every member unhealthy.

use instar_storage::Views;
use proto::{Alarm, AlarmKind};

use super::peer_queries::query_leader;
use super::{Node, kv_requests};
use crate::runtime::ActiveQuerier;

fn own(node: &Node) -> Alarm {
    Alarm { member_id: node.member_id(), kind: AlarmKind::Stalled }
}

/// Transfers leadership away and raises the alarm, unless it is active already.
pub async fn raise(node: &Node) {
    node.raft.start_leadership_transfer().await;
    // Without another leader, no member could apply the alarm. Clients of this member still get the
    // stall error.
    let Some(body) =
        query_leader(&node.raft, &node.status.leader, kv_requests::list_alarms()).await
    else {
        return;
    };
    if !kv_requests::alarms(&body).contains(&own(node)) {
        node.propose_unattended(kv_requests::raise(own(node)));
    }
}

/// Clears this member's alarm, also one from before a restart. Call it while the member is in
/// service.
pub fn clear(node: &Node, views: &Views, reader: &mut ActiveQuerier) {
    match reader.query(&views.latest(), &kv_requests::list_alarms()) {
        Ok(reply) if kv_requests::alarms(&reply.body).contains(&own(node)) => {
            node.propose_unattended(kv_requests::disarm(own(node)));
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "cannot read the alarms"),
    }
}
