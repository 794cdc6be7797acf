//! The STALLED alarm, which reports that a member cannot run the active machine or a module.
//!
//! It makes the stall visible on every member, and blocks no requests. The stalled member raises
//! and clears it itself. A replica does not raise it: for `etcdctl endpoint health`, any alarm makes
//! every member unhealthy.

use instar_runtime::ActiveQuerier;
use instar_storage::Views;
use proto::{Alarm, AlarmKind};

use super::peer_queries::query_leader;
use super::{Node, kv_requests};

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
///
/// The leader also clears those of removed members, which cannot do it themselves. If members
/// replace themselves, that includes CORRUPT: the state that it was raised for is gone.
pub fn clear(node: &Node, views: &Views, reader: &mut ActiveQuerier, has_auto_join: bool) {
    let alarms = match reader.query(&views.latest(), &kv_requests::list_alarms()) {
        Ok(reply) => kv_requests::alarms(&reply.body),
        Err(error) => return tracing::warn!(%error, "cannot read the alarms"),
    };
    let membership = node.status.members.applied();
    for alarm in alarms {
        let ends_with_member = match alarm.kind {
            AlarmKind::Stalled => true,
            AlarmKind::Corrupt => has_auto_join,
            _ => false,
        };
        let is_orphaned = ends_with_member && membership.removed.contains(&alarm.member_id);
        if alarm == own(node) || is_orphaned && node.status.leader.leads() {
            node.propose_unattended(kv_requests::disarm(alarm));
        }
    }
}
