//! Checks that this process has replaced the etcd member whose data it has, and is not running on a
//! copy of that data at another address.
//!
//! The evidence is that a peer request arrives on this process's peer port. The process sends such
//! a request to the member's registered peer URLs. The other members do so too, which covers a host
//! that cannot reach its own public address.
//!
//! Invariant: until the check passes, this process neither forwards clients nor counts towards a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use instar_api::Listeners;
use instar_api::proxying::{Detached, Port, secure, serve_each};
use instar_config::{Config, Url};
use instar_etcd::member::EtcdMember;
use instar_net::tls::Acceptor;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout};

use super::error::TakeoverError;
use super::forward::EtcdPeers;
use super::notice::Notice;
use super::preflight;
use crate::limits;
use crate::startup::settings::urls;

/// The first bytes of requests from members, which distinguish them from health checks.
const PEER_REQUESTS: [&[u8]; 3] = [b"GET /members", b"GET /raft/", b"POST /raft"];

/// Waits for that evidence. Until the runtime stops, connections to `listeners` are closed after their first bytes.
pub async fn check(
    config: &Config,
    etcd: &EtcdMember,
    listeners: Listeners,
    peers: &EtcdPeers,
) -> Result<(), TakeoverError> {
    let own = own_urls(config, etcd);
    let others = peer_urls(config, etcd);
    let has_request = Arc::new(AtomicBool::new(false));
    let (noted, acceptor) = (has_request.clone(), listeners.acceptor());
    serve_each(listeners, move |stream, port| {
        let (noted, acceptor) = (noted.clone(), acceptor.clone());
        async move {
            let start =
                timeout(limits::FIRST_BYTES_TIMEOUT, first_bytes(acceptor, stream, port)).await;
            if let Ok(Some(start)) = start
                && PEER_REQUESTS.iter().any(|it| start.starts_with(it))
            {
                noted.store(true, Ordering::Relaxed);
            }
        }
    })?;
    let (began, mut notice, urls) = (Instant::now(), Notice::default(), own.join(","));
    let is_sole = etcd.members.present.len() == 1;
    // If the flags advertise the member's registered URLs, keep waiting: DNS or routing may only be late.
    let has_own_flags = are_advertised(config, &own);
    loop {
        if runs_etcd(peers, &own).await {
            // The response does not say which member has sent it, and a stale name can lead to another.
            if is_sole || !has_own_flags || began.elapsed() >= limits::TAKEOVER_STALE_NAME_TIMEOUT {
                return Err(TakeoverError::OriginalRuns(urls));
            }
            has_request.store(false, Ordering::Relaxed);
            if notice.is_due(&urls) {
                tracing::warn!(
                    %urls,
                    "etcd responds at this member's peer URL; waiting in case its DNS name is stale"
                );
            }
        } else {
            if has_request.load(Ordering::Relaxed) {
                return Ok(());
            }
            // Other members may be waiting for this request as their evidence. A sole member asks its former peers.
            if !runs_etcd(peers, &others).await && is_sole {
                return Ok(());
            }
            let error = TakeoverError::OtherAddress(urls.clone());
            if began.elapsed() >= limits::TAKEOVER_PEER_TIMEOUT
                && !has_request.load(Ordering::Relaxed)
                && !has_own_flags
            {
                return Err(error);
            }
            if notice.is_due(&urls) {
                tracing::warn!(%error, "waiting for a request on the peer port");
            }
        }
        sleep(limits::TAKEOVER_POLL_INTERVAL).await;
    }
}

/// Allows `--force-new-cluster` only on a copy of the data, or for a sole voter. `etcd` has the stored membership.
pub async fn check_may_force(
    config: &Config,
    etcd: &EtcdMember,
    listeners: Listeners,
    peers: &EtcdPeers,
) -> Result<(), TakeoverError> {
    let Err(refusal) = preflight::check_not_forced(config, etcd) else { return Ok(()) };
    let own = own_urls(config, etcd);
    if are_advertised(config, &own) {
        return if runs_etcd(peers, &own).await { Ok(()) } else { Err(refusal) };
    }
    match check(config, etcd, listeners, peers).await {
        Ok(()) => Err(refusal),
        Err(TakeoverError::OriginalRuns(_) | TakeoverError::OtherAddress(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Predicts the results of `check` and `check_may_force` while the etcd member is still running.
pub async fn predict(
    config: &Config,
    etcd: &EtcdMember,
    peers: &EtcdPeers,
) -> Result<(), TakeoverError> {
    preflight::check_not_forced(config, etcd)?;
    let own = own_urls(config, etcd);
    if etcd.members.present.len() == 1 || runs_etcd(peers, &own).await {
        return Ok(());
    }
    let is_listened = |url: &Url| config.listen_peer_urls.iter().any(|it| it.port() == url.port());
    if !are_advertised(config, &own) || !Url::parse_valid(&own).iter().any(is_listened) {
        return Err(TakeoverError::OtherAddress(own.join(",")));
    }
    // A host may be unable to reach its own public address.
    let urls = own.join(",");
    tracing::warn!(%urls, impact = "connections may fail", "this host cannot reach the member's peer URL; check that the other \
        members can reach it");
    Ok(())
}

/// The peer URLs that the cluster has for this member.
fn own_urls(config: &Config, etcd: &EtcdMember) -> Vec<String> {
    match etcd.members.present.get(&etcd.member_id) {
        Some(own) => own.peer_urls.clone(),
        None => urls(&config.advertise_peer_urls),
    }
}

fn are_advertised(config: &Config, own: &[String]) -> bool {
    Url::same_places(&Url::parse_valid(own), &config.advertise_peer_urls)
}

/// The other members' peer URLs. The flags may name members that were added after this member's last log entry.
pub fn peer_urls(config: &Config, etcd: &EtcdMember) -> Vec<String> {
    let flagged = config.initial_cluster.members.iter().filter(|it| it.name != config.name);
    flagged.flat_map(|it| urls(&it.peer_urls)).chain(etcd.peer_urls()).collect()
}

async fn first_bytes(
    acceptor: Option<Arc<Acceptor>>,
    stream: Detached,
    port: Port,
) -> Option<[u8; 12]> {
    let mut stream = secure(acceptor.as_ref(), stream.attach().ok()?, port.transport).await?;
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.ok()?;
    Some(start)
}

async fn runs_etcd(peers: &EtcdPeers, urls: &[String]) -> bool {
    join_all(urls.iter().map(|url| peers.members(url))).await.iter().any(Option::is_some)
}
