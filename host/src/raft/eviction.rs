//! Detects that the cluster no longer accepts this member.
//!
//! A member cannot learn this from the log, because the leader stops replicating to it. It learns
//! it from the status code with which a peer rejects a request (`PeerError::eviction`).

use std::sync::Arc;
use std::time::Duration;

use instar_env::RarePath;

use super::status::EvictionReason;
use super::transport::client::Peers;

/// How often a member that is about to be removed asks its peers whether it has been.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// While no leader is heard from, asks the peers whether this member was evicted.
pub async fn detect_eviction(peers: Arc<Peers>) {
    let mut ticks = tokio::time::interval(peers.election_timeout());
    loop {
        ticks.tick().await;
        if peers.status().leader.id_within(peers.election_timeout() * 2).is_some() {
            continue;
        }
        if let Some(reason) = check_eviction(&peers).await {
            return peers.status().exit.set_evicted(reason);
        }
    }
}

/// Polls the peers for this member's removal. A voter never receives the entry that removes it,
/// only the joint configuration before it. Polling stops when `detect_eviction` takes over.
pub async fn poll_for_removal(peers: Arc<Peers>) {
    let probe = async {
        loop {
            if let Some(reason) = check_eviction(&peers).await {
                return reason;
            }
            tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
        }
    };
    if let Ok(reason) = tokio::time::timeout(peers.election_timeout() * 2, probe).await {
        peers.status().exit.set_evicted(reason);
    }
}

/// Asks each peer whether this member was evicted. `None` if no peer says so.
async fn check_eviction(peers: &Peers) -> Option<EvictionReason> {
    let membership = peers.status().members.latest();
    let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != peers.own_id());
    for id in others {
        // An empty digest request: only a rejection is of interest.
        let response = tokio::time::timeout(peers.election_timeout(), peers.digests(id, &[]));
        let Ok(Err(error)) = response.await else { continue };
        // A learner sends no other request while it has no leader.
        peers.state(id).note_failure(&error);
        if let Some(reason) = error.eviction() {
            RarePath::RemovalLearnedFromPeer.reached();
            return Some(reason);
        }
    }
    None
}
