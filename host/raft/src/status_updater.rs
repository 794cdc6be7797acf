//! The task that keeps [`MemberStatus`](super::MemberStatus) in sync with openraft's metrics, and
//! reports why Raft stopped.

use std::sync::Arc;
use std::time::Duration;

use instar_env::tick;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use super::election::driver::Elections;
use super::log::flush_callbacks::FlushCallbacks;
use super::state_machine::Raft;
use super::transport::client::Peers;
use super::types::{Member, StoredMembership};

/// Copies openraft's metrics into the status. Leader, term and membership are copied when
/// they change. The commit index changes with every entry, so it is sampled.
pub async fn follow_metrics(
    raft: Raft,
    peers: Arc<Peers>,
    flushes: Arc<FlushCallbacks>,
    elections: Arc<Elections>,
) {
    let mut changes = raft.server_metrics();
    let metrics = raft.metrics();
    let mut last = None;
    loop {
        let current = {
            let current = changes.borrow_and_update();
            update_membership(&peers, &current.membership_config);
            let leads = current.state == ServerState::Leader
                && current.current_leader == Some(peers.own_id());
            match elections.leader_vote().filter(|heard| *heard > current.vote) {
                // openraft is still storing this vote.
                Some(heard) => (heard.leader_id.term, Some(heard.leader_id.node_id), false),
                None => (current.vote.leader_id.term, current.current_leader, leads),
            }
        };
        let (term, leader_id, leads) = current;
        peers.status().set_leader(term, leader_id, leads);
        if leads {
            peers.status().leader.note_reached();
        }
        flushes.release();
        if last.replace(current) != Some(current) {
            peers.status().leader.record_contact(Duration::ZERO);
            let leader = leader_id.map(|id| format!("{id:x}")).unwrap_or_default();
            tracing::info!(term, leader, leads, "leader or term changed");
        }
        if peers.live_leader().is_none() {
            peers.status().service.lose_leader();
        }
        {
            let metrics = metrics.borrow_watched();
            if let Err(fatal) = &metrics.running_state {
                peers.status().exit.fail(fatal.to_string());
                return;
            }
            if let Some(committed) = &metrics.local_committed {
                peers.status().indices.set_committed(committed.index);
            }
        }
        // A follower's server metrics change with each message from its leader.
        let period = peers.election_timeout() / if leads { 10 } else { 2 };
        tokio::select! {
            // The server metrics close without a reason. The full metrics have it, unless Raft
            // panicked.
            changed = changes.changed() => if changed.is_err() {
                let running = metrics.borrow_watched().running_state.clone();
                let reason = running.err().map(|fatal| fatal.to_string());
                return peers.status().exit.fail(reason.unwrap_or("raft has stopped".to_owned()));
            },
            () = tick::sleep(period) => {}
        }
    }
}

fn update_membership(peers: &Arc<Peers>, membership: &Arc<StoredMembership>) {
    let is_new = membership.log_id() != peers.status().members.latest().log_id();
    if is_new {
        peers.retain(membership);
    }
    peers.status().members.set_latest(membership.clone());
    let own = membership.get_node(&peers.own_id()).map(Member::attributes);
    let (is_learner, is_replica) = own.map_or((false, false), |it| (it.is_learner, it.is_replica));
    peers.status().members.set_role(is_learner, is_replica);
}
