//! Tells the cluster of a member that cannot run what the cluster runs, by an alarm with its id: operators see it wherever
//! they look, and nobody refuses anything because of it. The member raises it and takes it back itself.

use instar_storage::Views;
use proto::{Alarm, AlarmKind};

use super::{Node, kv_requests};
use crate::runtime::ActiveQuerier;

fn own(node: &Node) -> Alarm {
    Alarm { member_id: node.member_id(), kind: AlarmKind::Stalled }
}

/// Sees to it that the alarm is raised, and that another member leads.
pub async fn raise(node: &Node) {
    node.raft.hand_over().await;
    // Where no other member leads, nobody could apply it: whoever asks this one is told all the same.
    let Some(body) = node.ask_leader(kv_requests::list_alarms()).await else { return };
    if !kv_requests::alarms(&body).contains(&own(node)) {
        node.propose_unattended(kv_requests::raise(own(node)));
    }
}

/// To be called while the member serves: takes back what it, or an earlier process, has raised.
pub fn take_back(node: &Node, views: &Views, reader: &mut ActiveQuerier) {
    match reader.query(&views.latest(), &kv_requests::list_alarms()) {
        Ok(answer) if kv_requests::alarms(&answer.body).contains(&own(node)) => {
            node.propose_unattended(kv_requests::disarm(own(node)));
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "the alarms cannot be read"),
    }
}
