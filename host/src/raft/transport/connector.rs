//! How a member connects to the others.

use std::net::IpAddr;
use std::sync::Arc;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use instar_config::TransportSecurity;
use instar_net::tls::{CertificateError, Connector};
use tonic::transport::{Channel, Endpoint, Error};
use tower::{BoxError, Service, service_fn};

const SECURE: &str = "https://";

pub fn is_secure(url: &str) -> bool {
    url.starts_with(SECURE)
}

/// Makes the connections to peers.
pub struct PeerConnector {
    /// For peers whose URLs are of TLS.
    connector: Connector,
    /// Where the connections come from; none: the system decides.
    local_address: Option<IpAddr>,
}

impl PeerConnector {
    /// # Errors
    /// Certificates that cannot be used.
    pub fn new(
        security: &TransportSecurity,
        local_address: Option<IpAddr>,
    ) -> Result<Self, CertificateError> {
        Ok(Self { connector: Connector::new(security)?, local_address })
    }

    /// Where a peer is. Tonic is told of no TLS: its own knows the files only as they were when it began.
    pub fn endpoint(&self, url: &str) -> Result<Endpoint, Error> {
        let endpoint = match url.strip_prefix(SECURE) {
            Some(place) => Endpoint::from_shared(format!("http://{place}")),
            None => Endpoint::from_shared(url.to_owned()),
        };
        Ok(endpoint?.local_address(self.local_address))
    }

    /// A connection that is made when it is first used, each time with the certificates that there are then.
    pub fn secured(self: &Arc<Self>, endpoint: &Endpoint) -> Channel {
        let connector = self.clone();
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_keepalive(endpoint.get_tcp_keepalive());
        tcp.set_local_address(self.local_address);
        endpoint.connect_with_connector_lazy(service_fn(move |place: Uri| {
            let (connector, connecting) = (connector.clone(), tcp.call(place.clone()));
            async move {
                // An IPv6 address stands in brackets.
                let host = place.host().unwrap_or_default().trim_matches(['[', ']']);
                let stream = connecting.await?.into_inner();
                Ok::<_, BoxError>(TokioIo::new(connector.connector.connect(host, stream).await?))
            }
        }))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use proto::instar::peer::MembersRequest;
    use proto::instar::peer::peer_client::PeerClient;
    use tokio::net::TcpListener;

    use super::*;

    /// A peer that looks at where a connection comes from, as one does that checks certificates, sees the address that
    /// `--feature-gates=SetMemberLocalAddr=true` has chosen, with TLS and without. For long it was the system's choice.
    #[tokio::test]
    async fn connections_come_from_the_members_own_address() {
        let own = "127.0.0.7".parse().expect("an address");
        let connector = PeerConnector::new(&TransportSecurity::default(), Some(own));
        let connector = Arc::new(connector.expect("it needs no files"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let place = listener.local_addr().expect("it is bound");
        for scheme in ["http", "https"] {
            let url = format!("{scheme}://{place}");
            let endpoint = connector.endpoint(&url).expect("a URL");
            let channel = match is_secure(&url) {
                true => connector.secured(&endpoint),
                false => endpoint.connect_lazy(),
            };
            let mut client = PeerClient::new(channel);
            let asked = tokio::spawn(async move { client.members(MembersRequest {}).await });
            let (_, from) = listener.accept().await.expect("somebody connects");
            assert_eq!(from.ip(), own, "{url}");
            asked.abort();
        }
    }
}
