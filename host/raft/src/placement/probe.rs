//! Measures a member's round trips to the others, and whether it serves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use instar_metrics::{member_label, metrics};
use proto::instar::peer::ProbeResponse;
use proto::instar::v1::{RoundTrip, RoundTrips};
use tokio::time::{timeout, timeout_at};

use crate::limits;
use crate::status::MemberStatus;
use crate::transport::client::{PeerError, Peers};

/// The fastest counts: the first may have to open the connection.
const PINGS: usize = 2;

/// Probes a member, which may be this one. `None` if it does not respond, or is too old.
pub async fn of(peers: &Peers, id: u64) -> Option<ProbeResponse> {
    if id == peers.own_id() {
        return Some(own(peers).await);
    }
    timeout(peers.timeout_for(id, limits::PEER_PROBE_TIMEOUT) * 3, peers.probe(id)).await.ok()?.ok()
}

/// Takes up to `limits::PEER_PROBE_TIMEOUT`, and two round trips.
pub async fn own(peers: &Peers) -> ProbeResponse {
    let status = peers.status();
    let member_id = peers.own_id();
    let membership = status.members.latest();
    let others: Vec<u64> =
        membership.nodes().map(|(id, _)| *id).filter(|id| *id != member_id).collect();
    let measured = join_all(others.into_iter().map(|id| round_trip(peers, id))).await;
    let round_trips = Some(RoundTrips { member_id, to: measured.into_iter().flatten().collect() });
    ProbeResponse { round_trips, ..quick(status) }
}

/// Gives a follower round-trip times in its metrics. The leader has those of its heartbeats too.
pub async fn measure_regularly(peers: Arc<Peers>) {
    loop {
        tokio::time::sleep(limits::ROUND_TRIP_INTERVAL).await;
        own(&peers).await;
    }
}

/// Without round trips.
pub fn quick(status: &MemberStatus) -> ProbeResponse {
    ProbeResponse {
        round_trips: None,
        is_serving: status.service.out_of_service().is_none() && status.disk_fault().is_none(),
        applied_index: status.indices.applied(),
        uptime_ms: status.leader.elapsed_ms(),
    }
}

async fn round_trip(peers: &Peers, member_id: u64) -> Option<RoundTrip> {
    let deadline = Instant::now() + peers.timeout_for(member_id, limits::PEER_PROBE_TIMEOUT);
    let checked = timeout_at(deadline.into(), peers.check_urls(member_id)).await.ok()?;
    if let Err(error @ PeerError::AtFormerUrl) = &checked {
        let peer = format!("{member_id:x}");
        tracing::warn!(peer, %error, "restart the peer at its new URLs, or correct them with `instarctl member update`");
    }
    checked.ok()?;
    let mut fastest = Duration::MAX;
    for _ in 0..PINGS {
        let sent = Instant::now();
        // An empty digest request serves as a ping.
        let Ok(Ok(_)) = timeout_at(deadline.into(), peers.digests(member_id, &[])).await else {
            break;
        };
        fastest = fastest.min(sent.elapsed());
        let seconds =
            metrics().peers.round_trip_seconds.with_label_values(&[member_label(member_id)]);
        seconds.observe(sent.elapsed().as_secs_f64());
    }
    Some(RoundTrip { member_id, microseconds: fastest.as_micros().try_into().ok()? })
}
