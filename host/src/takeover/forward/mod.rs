//! Serves the client ports during a take-over, by forwarding calls to a member that runs etcd.
//!
//! Invariant: a forwarded call never runs with this member's identity. The connection may have to
//! present this member's certificate, so every call is marked as coming from the gRPC gateway, for
//! which both etcd and Instar ignore the certificate's name. As a result, while authentication is
//! on, a client that authenticates only with its own certificate cannot be forwarded.

mod etcd_peers;
mod proxy;
mod upstream;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use http::HeaderValue;
use instar_api::Listeners;
use instar_api::proxying::serve_each;
use instar_config::Config;
use instar_etcd::majority::format_ids;
use tokio::sync::watch;

pub use self::etcd_peers::EtcdPeers;
use self::proxy::Proxy;
pub use self::upstream::EtcdCluster;
use self::upstream::Upstreams;

/// Serves until the runtime stops.
pub struct Forwarder {
    is_stopped: watch::Sender<bool>,
}

impl Forwarder {
    /// Forwards to the first member of `cluster` that serves it, and reports `voters` to `doctor`.
    /// Must be called on the runtime.
    ///
    /// # Errors
    /// A listener cannot be registered, or a certificate cannot be loaded.
    pub fn start(
        listeners: Listeners,
        cluster: watch::Receiver<EtcdCluster>,
        cluster_id: u64,
        voters: &BTreeSet<u64>,
        config: &Config,
    ) -> io::Result<Self> {
        let (is_stopped, stopped) = watch::channel(false);
        let upstreams = Upstreams::new(cluster.clone(), cluster_id, &config.security)
            .map_err(io::Error::other)?;
        let upstream = upstreams.start(stopped.clone());
        let acceptor = listeners.acceptor();
        let http = config.http.clone();
        let voters = HeaderValue::try_from(format_ids(voters)).map_err(io::Error::other)?;
        let proxy = Arc::new(Proxy { acceptor, http, cluster, upstream, stopped, voters });

        serve_each(listeners, move |stream, port| proxy.clone().serve(stream, port))?;
        Ok(Self { is_stopped })
    }

    /// Closes the open connections. Later calls get `Unavailable`, and the member is not ready.
    pub fn stop_forwarding(&self) {
        self.is_stopped.send_replace(true);
    }
}
