//! Detects promptly that this member was removed.
//!
//! A member cannot learn of its removal from the log, because the leader stops replicating to it. It learns
//! of it from the status with which a peer rejects a request (`PeerError::eviction`). `quorum_watch` would
//! detect the removal too, but only after two election timeouts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use instar_env::RarePath;
use tokio::sync::watch;

use super::transport::client::{PeerError, Peers};

/// The first pause between the pings that follow the end of a stream. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// After any replication stream ends, pings the peers for one election timeout. A single ping is not enough,
/// because the leader closes its streams to a member just before it commits the removal.
pub async fn detect_removal(peers: Arc<Peers>, mut closed_streams: watch::Receiver<()>) {
    while closed_streams.changed().await.is_ok() {
        let mut pause = FIRST_PAUSE;
        while pause <= peers.election_timeout() {
            tokio::time::sleep(pause).await;
            survey(&peers).await;
            pause *= 2;
        }
    }
}

/// Pings all other members, and returns the ID of each with its result. Records an eviction as soon
/// as one of them reports it.
pub(super) async fn survey(peers: &Peers) -> Vec<(u64, Result<(), PeerError>)> {
    let membership = peers.status().members.latest();
    let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != peers.own_id());
    join_all(others.map(async |id| {
        let result = peers.ping(id, peers.timeout_for(id, peers.election_timeout())).await;
        if let Err(error) = &result {
            // A learner sends no other request while it has no leader.
            peers.state(id).note_failure(error);
            if let Some(reason) = error.eviction() {
                RarePath::RemovalLearnedFromPeer.reached();
                peers.status().exit.set_evicted(reason);
            }
        }
        (id, result)
    }))
    .await
}
