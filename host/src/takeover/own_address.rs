//! Checks that this process has taken the place of the member whose data it has, and does not run on a copy.
//!
//! The evidence is a connection to its peer port. It connects to the member's peer URLs itself, and so do the
//! other members, which covers a host that cannot reach its own public address.
//!
//! Invariant: until then it neither forwards a client nor counts towards a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use instar_api::Listeners;
use instar_api::proxying::serve_each;
use instar_config::{Config, Url};
use instar_etcd::member::EtcdMember;
use tokio::time::{Instant, sleep};

use super::error::TakeoverError;
use super::forward::EtcdPeers;
use super::notice::Notice;
use crate::limits;
use crate::startup::settings::urls;

/// Closes every connection to `listeners` until the runtime stops.
pub async fn check(
    config: &Config,
    etcd: &EtcdMember,
    listeners: Listeners,
    peers: &EtcdPeers,
) -> Result<(), TakeoverError> {
    let own = match etcd.members.present.get(&etcd.member_id) {
        Some(own) => own.peer_urls.clone(),
        None => urls(&config.advertise_peer_urls),
    };
    let has_connection = Arc::new(AtomicBool::new(false));
    let noted = has_connection.clone();
    serve_each(listeners, move |_, _| {
        noted.store(true, Ordering::Relaxed);
        async {}
    })?;
    let (began, mut notice, urls) = (Instant::now(), Notice::default(), own.join(","));
    loop {
        if runs_etcd(peers, &own).await {
            return Err(TakeoverError::OriginalRuns(urls));
        }
        if has_connection.load(Ordering::Relaxed) {
            return Ok(());
        }
        // The others may be waiting for a connection too.
        runs_etcd(peers, &etcd.peer_urls()).await;
        let error = TakeoverError::OtherAddress(urls.clone());
        // With the member's own flags, the network may only be late.
        if began.elapsed() >= limits::TAKEOVER_PEER_TIMEOUT
            && !has_connection.load(Ordering::Relaxed)
            && !Url::same_places(&Url::parse_valid(&own), &config.advertise_peer_urls)
        {
            return Err(error);
        }
        if notice.is_due(&urls) {
            tracing::warn!(%error, "waiting for a connection to the peer port");
        }
        sleep(limits::TAKEOVER_POLL_INTERVAL).await;
    }
}

async fn runs_etcd(peers: &EtcdPeers, urls: &[String]) -> bool {
    join_all(urls.iter().map(|url| peers.members(url))).await.iter().any(Option::is_some)
}
