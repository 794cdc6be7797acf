//! Exchanges statuses with the peers during a take-over, and serves the accepted state.
//!
//! Every peer URL is polled. etcd does not speak this protocol, so only members that run Instar respond. A member
//! that has finished its take-over serves the `Peer` service instead, and is reported as running.
//!
//! A status names an execution environment. The previous release ignores a peer whose environment differs
//! from its own. A member therefore reports the oldest environment that any peer has reported, and builds its
//! state in that environment.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::stream::BoxStream;
use instar_config::{Environment, Url, logging};
use instar_raft::joining::survey::fetch_members;
use instar_raft::peer_service::{PeerListener, serve_routes};
use instar_raft::transport::channel::Channel;
use instar_raft::transport::connector::PeerConnector;
use instar_storage::Identity;
use instar_storage::takeover::Staged;
use parking_lot::Mutex;
use proto::instar::peer as pb;
use proto::instar::peer::takeover_client::TakeoverClient;
use proto::instar::peer::takeover_server::{Takeover, TakeoverServer};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::transfer::{self, TransferError};
use crate::limits;

/// A peer that has finished the take-over of this cluster.
#[derive(Clone)]
pub struct RunningPeer {
    pub url: Url,
    pub cluster: pb::MembersResponse,
}

#[derive(Default)]
struct Seen {
    /// The last status of each member, and when it arrived.
    statuses: BTreeMap<u64, (Instant, pb::TakeoverStatus)>,
    running: BTreeMap<String, RunningPeer>,
    /// The URLs that are polled.
    urls: BTreeSet<String>,
    /// The member that responded to the last poll of each URL.
    reached: BTreeMap<String, u64>,
    /// The members whose execution environment this binary does not support. Each is logged only once.
    foreign: BTreeSet<u64>,
}

pub struct Exchange {
    own: watch::Sender<pb::TakeoverStatus>,
    seen: watch::Sender<Seen>,
    /// The converted state that this member has accepted, and that peers may fetch: its term and its
    /// directory.
    offered: Mutex<Option<(u64, Staged)>>,
    connector: Arc<PeerConnector>,
}

impl Exchange {
    /// Serves on `listeners` and polls `urls`, until the runtime stops.
    ///
    /// # Errors
    /// A listener cannot be registered with the runtime.
    pub fn start(
        own: pb::TakeoverStatus,
        urls: &[String],
        listeners: Vec<PeerListener>,
        connector: Arc<PeerConnector>,
    ) -> io::Result<Arc<Self>> {
        let own = pb::TakeoverStatus { platform: Environment::NEWEST.to_string(), ..own };
        let own = watch::Sender::new(own);
        let seen = watch::Sender::default();
        let exchange = Arc::new(Self { own, seen, offered: Mutex::default(), connector });
        let routes = Routes::new(TakeoverServer::new(Service(exchange.clone())));
        serve_routes(routes, listeners, |reason| tracing::error!("{reason}"))?;
        exchange.track(urls);
        Ok(exchange)
    }

    /// Reports a status whose record is on disk. `accepted` is the directory that the record names.
    pub fn publish(&self, mut status: pb::TakeoverStatus, accepted: Staged) {
        let state = status.record.as_ref().and_then(|record| record.accepted.as_ref());
        *self.offered.lock() = state.map(|state| (state.term, accepted));
        self.own.send_if_modified(|own| {
            status.platform.clone_from(&own.platform);
            std::mem::replace(own, status) != *own
        });
    }

    /// The environment in which all peers so far can run a state.
    pub fn environment(&self) -> Environment {
        environment_of(&self.own.borrow().platform).unwrap_or(Environment::NEWEST)
    }

    /// The peer URLs that any source has named.
    pub fn urls(&self) -> Vec<String> {
        self.seen.borrow().urls.iter().cloned().collect()
    }

    /// Whether a peer responds at a URL from which its state would be copied.
    pub fn reaches(&self, peer: &pb::TakeoverStatus) -> bool {
        let seen = self.seen.borrow();
        peer.peer_urls.iter().any(|url| seen.reached.get(url) == Some(&peer.member_id))
    }

    /// The statuses of the peers that have responded recently.
    pub fn peers(&self) -> Vec<pb::TakeoverStatus> {
        let seen = self.seen.borrow();
        let recent = seen.statuses.values().filter(|it| it.0.elapsed() < self.peer_timeout());
        recent.map(|(_, status)| status.clone()).collect()
    }

    pub fn running_peer(&self) -> Option<RunningPeer> {
        self.seen.borrow().running.values().next().cloned()
    }

    /// Completes when a peer's status changes after this call, or else after the poll interval.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut seen = self.seen.subscribe();
        async move { drop(timeout(limits::TAKEOVER_POLL_INTERVAL, seen.changed()).await) }
    }

    /// Sends this member's status one last time. A peer that misses it copies the state again.
    pub async fn announce(&self) {
        let urls: Vec<String> = self.peers().into_iter().flat_map(|peer| peer.peer_urls).collect();
        let send = async |url: &String| {
            let status = self.own.borrow().clone();
            self.client(url).await.ok()?.exchange(status).await.ok()
        };
        drop(timeout(limits::TAKEOVER_POLL_INTERVAL, join_all(urls.iter().map(send))).await);
    }

    /// Copies the state that a peer has accepted in `term` into a new staged directory.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub async fn fetch(
        &self,
        (peer_id, term): (u64, u64),
        identity: Identity,
        staged: &Staged,
    ) -> Result<(), TransferError> {
        let peer = self.peers().into_iter().find(|peer| peer.member_id == peer_id);
        let mut failure = "it has no peer URL".to_owned();
        for url in peer.iter().flat_map(|peer| &peer.peer_urls) {
            let request = pb::FetchStateRequest { cluster_id: identity.cluster_id, term };
            let parts = async { self.in_time(self.client(url).await?.fetch_state(request)).await };
            match parts.await {
                Ok(parts) => {
                    let is_up = || self.peers().iter().any(|peer| peer.member_id == peer_id);
                    let parts = transfer::while_sender_is_up(parts, self.peer_timeout(), is_up);
                    return transfer::receive(Box::pin(parts), identity, staged).await;
                }
                Err(status) => failure = format!("{url}: {}", status.message()),
            }
        }
        Err(TransferError::Peer(failure))
    }

    async fn client(&self, url: &str) -> Result<TakeoverClient<Channel>, Status> {
        let url = Url::parse(url).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let channel = self.connector.channel(&[url]).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(TakeoverClient::new(channel).max_decoding_message_size(limits::PEER_MESSAGE_BYTES))
    }

    fn peer_timeout(&self) -> Duration {
        limits::TAKEOVER_PEER_TIMEOUT.max(self.connector.round_trip_timeout())
    }

    async fn in_time<T>(
        &self,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let response = timeout(self.peer_timeout(), request).await;
        Ok(response.map_err(|_| Status::unavailable("it does not respond"))??.into_inner())
    }

    /// Polls these URLs too.
    pub fn track(self: &Arc<Self>, urls: &[String]) {
        let own = self.own.borrow().peer_urls.clone();
        for url in urls.iter().filter(|url| !own.contains(url)) {
            self.seen.send_if_modified(|seen| {
                if seen.urls.len() < limits::TAKEOVER_PEERS && seen.urls.insert(url.clone()) {
                    tokio::spawn(self.clone().poll(url.clone()));
                }
                false
            });
        }
    }

    async fn poll(self: Arc<Self>, url: String) {
        let mut own = self.own.subscribe();
        let mut client = None;
        let mut last_id = None;
        loop {
            own.mark_unchanged();
            let exchange = async {
                let mut open = match client.take() {
                    Some(open) => open,
                    None => self.client(&url).await?,
                };
                let status = own.borrow_and_update().clone();
                let response = self.in_time(open.exchange(status)).await?;
                // A stale DNS name can lead to another member. The next poll then resolves the name again.
                if response.peer_urls.contains(&url) {
                    client = Some(open);
                }
                Ok::<_, Status>(response)
            };
            let response = exchange.await;
            let running = match &response {
                Ok(_) => None,
                Err(_) => self.running(&url).await,
            };
            let gone = match response {
                Ok(status) => {
                    last_id = Some(status.member_id);
                    self.record(status);
                    None
                }
                Err(error) => {
                    logging::debug!(%error, url, "this peer takes no part in the take-over");
                    last_id.take()
                }
            };
            self.seen.send_if_modified(|seen| {
                let is_gone = gone.and_then(|id| seen.statuses.remove(&id)).is_some();
                let was_running = seen.running.remove(&url).is_some();
                seen.running.extend(running.map(|peer| (url.clone(), peer)));
                let was_reached = seen.reached.remove(&url);
                seen.reached.extend(last_id.map(|id| (url.clone(), id)));
                is_gone || was_reached != last_id || was_running != seen.running.contains_key(&url)
            });
            tokio::select! {
                _ = own.changed() => {}
                () = sleep(limits::TAKEOVER_POLL_INTERVAL) => {}
            }
        }
    }

    async fn running(&self, url: &str) -> Option<RunningPeer> {
        let url = Url::parse(url).ok()?;
        let cluster = fetch_members(&url, &self.connector).await.ok()?;
        let is_ours = cluster.cluster_id == self.own.borrow().cluster_id && cluster.is_taken_over;
        is_ours.then_some(RunningPeer { url, cluster })
    }

    /// Stores a peer's status, if the peer can take part.
    fn record(self: &Arc<Self>, status: pb::TakeoverStatus) {
        let own = self.own.borrow().clone();
        let id = status.member_id;
        if status.cluster_id != own.cluster_id || id == own.member_id {
            return;
        }
        self.track(&status.peer_urls);
        let environment = environment_of(&status.platform);
        self.own.send_if_modified(|own| {
            let is_older = environment.is_some() && environment < environment_of(&own.platform);
            if is_older {
                own.platform.clone_from(&status.platform);
            }
            is_older
        });
        self.seen.send_if_modified(|seen| {
            let known = seen.statuses.len() + seen.foreign.len();
            if known >= limits::TAKEOVER_PEERS && !seen.statuses.contains_key(&id) {
                return false;
            }
            if environment.is_none() {
                if seen.foreign.insert(id) {
                    tracing::error!(
                        "member {id:x} runs on {:?} and this one on {:?}, so they cannot take over \
                         together; use the newest version of Instar on both",
                        status.platform,
                        own.platform
                    );
                }
                return false;
            }
            let before = seen.statuses.insert(id, (Instant::now(), status.clone()));
            before.is_none_or(|(_, before)| before != status)
        });
    }

    fn check_cluster(&self, cluster_id: u64) -> Result<(), Status> {
        match self.own.borrow().cluster_id {
            own if own == cluster_id => Ok(()),
            own => Err(Status::permission_denied(format!("this member is in cluster {own:x}"))),
        }
    }
}

/// `None` if this binary cannot build a state for that platform.
fn environment_of(name: &str) -> Option<Environment> {
    Environment::parse(name).filter(|it| *it >= Environment::PREVIOUS)
}

struct Service(Arc<Exchange>);

#[tonic::async_trait]
impl Takeover for Service {
    type FetchStateStream = BoxStream<'static, Result<pb::StatePart, Status>>;

    async fn exchange(
        &self,
        request: Request<pb::TakeoverStatus>,
    ) -> Result<Response<pb::TakeoverStatus>, Status> {
        self.0.check_cluster(request.get_ref().cluster_id)?;
        self.0.record(request.into_inner());
        Ok(Response::new(self.0.own.borrow().clone()))
    }

    async fn fetch_state(
        &self,
        request: Request<pb::FetchStateRequest>,
    ) -> Result<Response<Self::FetchStateStream>, Status> {
        let pb::FetchStateRequest { cluster_id, term } = request.into_inner();
        self.0.check_cluster(cluster_id)?;
        let offered = self.0.offered.lock().clone();
        match offered {
            Some((offered, staged)) if offered == term => {
                transfer::send(&staged).map(Response::new)
            }
            _ => Err(Status::failed_precondition(format!("it has no state of term {term}"))),
        }
    }
}
