//! Asks the members that still run etcd for their member list, and whether they have a quorum.
//!
//! It asks every peer URL that any source names: etcd's Raft configuration, its database, the flags,
//! the peers that run Instar, and the responses themselves. A URL that is out of date does no harm,
//! because only responses of this cluster count.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use instar_config::Url;
use instar_etcd::majority::EtcdReport;
use instar_etcd::member::Members;
use tokio::sync::watch;
use tokio::time::sleep;

use super::forward::{EtcdCluster, EtcdPeers};
use crate::limits;
use crate::takeover::agreement::Exchange;

pub struct Survey {
    pub peers: EtcdPeers,
    /// Holds the peer URLs to ask.
    pub exchange: Arc<Exchange>,
}

impl Survey {
    /// The reports of all etcd members that respond now.
    pub async fn reports(&self) -> Vec<EtcdReport> {
        self.ask_all().await.into_iter().map(|(report, _)| report).collect()
    }

    /// Keeps `cluster` up to date. `stored` are the members in the files of the member `own_id`.
    pub async fn follow(
        self: Arc<Self>,
        own_id: u64,
        stored: Members,
        cluster: watch::Sender<EtcdCluster>,
    ) {
        loop {
            let responses = self.ask_all().await;
            // A member with a quorum is up to date. An older client URL may be another cluster's.
            let current = responses.iter().find(|(report, _)| report.has_quorum);
            let members = current.map_or(&stored, |(_, members)| members);
            cluster.send_replace(EtcdCluster {
                client_urls: client_urls(members, own_id),
                has_quorum: Some(current.is_some()),
            });
            sleep(limits::ETCD_POLL_INTERVAL).await;
        }
    }

    /// Asks every known URL, including those that the responses name. Terminates because `exchange`
    /// limits the URLs.
    async fn ask_all(&self) -> Vec<(EtcdReport, Members)> {
        let mut asked = BTreeSet::new();
        let mut responses = Vec::new();
        loop {
            let mut urls = self.exchange.urls();
            urls.retain(|url| asked.insert(url.clone()));
            if urls.is_empty() {
                return responses;
            }
            responses.extend(
                join_all(urls.into_iter().map(|url| self.ask(url))).await.into_iter().flatten(),
            );
        }
    }

    async fn ask(&self, url: String) -> Option<(EtcdReport, Members)> {
        let members = self.peers.members(&url).await?;
        members.present.values().for_each(|member| self.exchange.track(&member.peer_urls));
        let has_quorum = self.peers.has_quorum(&url).await;
        Some((EtcdReport { url, voters: members.voter_ids(), has_quorum }, members))
    }
}

/// The client URLs of the other voters.
pub fn client_urls(members: &Members, own_id: u64) -> Vec<Url> {
    let voters = members.present.values().filter(|it| it.id != own_id && !it.is_learner);
    let urls = voters.flat_map(|member| &member.client_urls);
    urls.filter_map(|url| Url::parse(url).ok()).take(limits::TAKEOVER_PEERS).collect()
}
