//! A member's bound ports, and its client for peers.

use std::sync::Arc;

use instar_api::Listeners;
use instar_config::Config;
use instar_raft::PeerConnector;

use super::error::ServerError;

pub(super) struct Ports {
    pub clients: Listeners,
    pub peers: Listeners,
    pub connector: Arc<PeerConnector>,
}

impl Ports {
    /// Also loads the certificates.
    pub fn bind(config: &mut Config) -> Result<Self, ServerError> {
        let clients =
            Listeners::for_clients(config)?.secured(&config.security.clients, "client")?;
        let connector = PeerConnector::new(
            &config.security.peers,
            config.local_address,
            config.election_timeout(),
        );
        let connector = Arc::new(connector?);
        let peers = Listeners::for_peers(config)?.secured(&config.security.peers, "peer")?;
        if config.is_ephemeral {
            config.advertise_bound_ports(&clients.addresses(), &peers.addresses());
        }
        Ok(Self { clients, peers, connector })
    }
}
