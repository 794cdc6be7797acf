//! Measures a member's round-trip times to its peers, and reports whether it serves. For `doctor` and before
//! a handover, it also tests whether the links carry large packets (`transport::client::large_probe`), and
//! reports the end of the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use instar_metrics::{member_label, metrics};
use openraft::async_runtime::watch::WatchReceiver;
use proto::instar::peer::{ProbeRequest, ProbeResponse};
use proto::instar::v1::large_probe::Outcome;
use proto::instar::v1::{RoundTrip, RoundTrips};
use tokio::time::{timeout, timeout_at};

use crate::limits;
use crate::state_machine::Raft;
use crate::status::MemberStatus;
use crate::transport::client::{PeerError, Peers};

/// The pings per peer. The fastest one counts, because the first may have to open the connection.
const PINGS: usize = 2;

/// Probes a member, which may be this one. `None` if it does not respond.
pub async fn of(peers: &Peers, id: u64) -> Option<ProbeResponse> {
    if id == peers.own_id() {
        return Some(own(peers).await);
    }
    of_peer(peers, id, false).await
}

/// Whether a peer finds that a link from it to one of these members drops large packets.
pub async fn loses_large_packets(peers: &Peers, id: u64, to: &[u64]) -> bool {
    let measured = of_peer(peers, id, true).await.and_then(|response| response.round_trips);
    measured.into_iter().flat_map(|it| it.large_probes).any(|probe| {
        to.contains(&probe.member_id)
            && matches!(probe.outcome(), Outcome::Lost | Outcome::HandshakeLost)
    })
}

async fn of_peer(peers: &Peers, id: u64, with_large_probe: bool) -> Option<ProbeResponse> {
    let mut limit = peers.timeout_for(id, limits::PEER_PROBE_TIMEOUT) * 3;
    if with_large_probe {
        limit =
            limit.max(peers.timeout_for(id, limits::PEER_PROBE_TIMEOUT + limits::LARGE_PROBE_TIME));
    }
    timeout(limit, peers.probe(id, with_large_probe)).await.ok()?.ok()
}

/// A member's part of the response to Cluster.RoundTrips. The member may be this one.
pub async fn for_client(
    peers: &Peers,
    raft: &Raft,
    id: u64,
    with_large_probe: bool,
) -> Option<RoundTrips> {
    if id != peers.own_id() {
        return of_peer(peers, id, with_large_probe).await?.round_trips;
    }
    respond(peers, raft, &ProbeRequest { with_large_probe, ..Default::default() }).await.round_trips
}

pub async fn respond(peers: &Peers, raft: &Raft, request: &ProbeRequest) -> ProbeResponse {
    if request.is_quick {
        let padding_bytes = request.padding.len().try_into().ok();
        return ProbeResponse { padding_bytes, ..quick(peers.status()) };
    }
    let large = async {
        if request.with_large_probe { peers.probe_large(&others(peers)).await } else { Vec::new() }
    };
    let (mut response, large_probes) = tokio::join!(own(peers), large);
    if let Some(measured) = &mut response.round_trips {
        measured.large_probes = large_probes;
        measured.last_log_index = raft.metrics().borrow_watched().last_log_index;
    }
    response
}

fn others(peers: &Peers) -> Vec<u64> {
    let membership = peers.status().members.latest();
    membership.nodes().map(|(id, _)| *id).filter(|id| *id != peers.own_id()).collect()
}

/// Takes up to `limits::PEER_PROBE_TIMEOUT`, and two round trips.
pub async fn own(peers: &Peers) -> ProbeResponse {
    let status = peers.status();
    let member_id = peers.own_id();
    let measured = join_all(others(peers).into_iter().map(|id| round_trip(peers, id))).await;
    let to = measured.into_iter().flatten().collect();
    let round_trips = Some(RoundTrips { member_id, to, ..Default::default() });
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
    let state = status.service.state();
    ProbeResponse {
        round_trips: None,
        is_serving: state.is_healthy(),
        serving: state.into(),
        applied_index: status.indices.applied(),
        uptime_ms: status.leader.elapsed_ms(),
        padding_bytes: None,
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
