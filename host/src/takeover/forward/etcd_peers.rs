//! Queries members that run etcd, through the HTTP endpoints that etcd serves to its peers.
//!
//! The endpoints need the peer certificate and no user, so they work wherever this member could
//! have run etcd. Instar does not serve them, so a response proves that etcd runs at that URL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use instar_config::{Url, logging};
use instar_etcd::member::Members;
use instar_raft::PeerConnector;
use tokio::time::{Instant, timeout};

use super::upstream::drive;
use crate::limits;

const CLUSTER_ID: &str = "x-etcd-cluster-id";

#[derive(Debug, thiserror::Error)]
#[error("it belongs to another cluster")]
struct OtherCluster;

pub struct EtcdPeers {
    pub connector: Arc<PeerConnector>,
    pub cluster_id: u64,
}

impl EtcdPeers {
    /// The members that etcd lists at a peer URL. `None` unless etcd responds for this cluster.
    pub async fn members(&self, url: &str) -> Option<Members> {
        let list = self.get(url, "/members", limits::TAKEOVER_PEER_TIMEOUT).await;
        let members = list.and_then(|list| Ok(Members::from_json(&list)?));
        if let Err(error) = &members {
            logging::debug!(%error, url, "etcd does not respond");
        }
        members.ok()
    }

    /// Whether etcd has a leader with a quorum. Every release since 3.5.0 makes a linearizable read
    /// for this endpoint, and without a quorum waits for one.
    pub async fn has_quorum(&self, url: &str) -> bool {
        let read = self.get(url, "/downgrade/enabled", limits::ETCD_QUORUM_TIMEOUT).await;
        if let Err(error) = &read {
            logging::debug!(%error, url, "etcd has no quorum");
        }
        read.is_ok()
    }

    /// Whether etcd runs at a peer URL, for any cluster.
    pub async fn is_etcd(&self, url: &str) -> bool {
        let list = self.get(url, "/members", limits::TAKEOVER_PEER_TIMEOUT).await;
        list.err().is_none_or(|error| error.get_ref().is_some_and(|it| it.is::<OtherCluster>()))
    }

    async fn get(&self, url: &str, path: &str, within: Duration) -> io::Result<Bytes> {
        let url = Url::parse(url).map_err(|error| io::Error::other(error.to_string()))?;
        let began = Instant::now();
        let connect_timeout =
            limits::ETCD_CONNECT_TIMEOUT.max(self.connector.round_trip_timeout() / 2);
        let stream = self.connector.connect(&url, connect_timeout).await?;
        // The response needs up to three round trips, and etcd may make a lookup of its own.
        let within = within + began.elapsed() * 3;
        // A proxy may route by the host. A Unix socket has none.
        let host = match url.as_str().split_once("://") {
            Some((_, authority)) if !url.host().is_empty() => authority,
            _ => "localhost",
        };
        let request = Request::get(path).header(HOST, host).body(Empty::<Bytes>::new());
        let request = request.map_err(io::Error::other)?;
        let exchange = async {
            // etcd speaks HTTP/1.1 here, whichever protocol TLS has negotiated.
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(drive(connection));
            let response = sender.send_request(request).await.map_err(io::Error::other)?;
            if response.status() != StatusCode::OK {
                return Err(io::Error::other(response.status().to_string()));
            }
            let ours = format!("{:x}", self.cluster_id);
            if response.headers().get(CLUSTER_ID).is_none_or(|id| id.as_bytes() != ours.as_bytes())
            {
                return Err(io::Error::other(OtherCluster));
            }
            let body = Limited::new(response.into_body(), limits::ETCD_MEMBER_LIST_BYTES);
            Ok(body.collect().await.map_err(io::Error::other)?.to_bytes())
        };
        timeout(within, exchange).await?
    }
}
