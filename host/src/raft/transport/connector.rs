//! Creates connections to peers, with or without TLS.

use std::net::IpAddr;
use std::sync::Arc;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use instar_config::TransportSecurity;
use instar_net::tls::{CertificateError, Connector};
use tonic::transport::{Channel, Endpoint, Error};
use tower::{BoxError, Service, service_fn};

const HTTPS_PREFIX: &str = "https://";

pub fn is_secure(url: &str) -> bool {
    url.starts_with(HTTPS_PREFIX)
}

/// The TLS settings and source address for peer connections.
pub struct PeerConnector {
    /// For peers with `https` URLs.
    connector: Connector,
    /// The source address, or `None` to let the OS choose.
    local_address: Option<IpAddr>,
}

impl PeerConnector {
    /// # Errors
    /// The certificates cannot be loaded.
    pub fn new(
        security: &TransportSecurity,
        local_address: Option<IpAddr>,
    ) -> Result<Self, CertificateError> {
        Ok(Self { connector: Connector::new(security)?, local_address })
    }

    /// The endpoint of a peer URL. It never enables tonic's TLS, which cannot reload certificates.
    pub fn endpoint(&self, url: &str) -> Result<Endpoint, Error> {
        let endpoint = match url.strip_prefix(HTTPS_PREFIX) {
            Some(address) => Endpoint::from_shared(format!("http://{address}")),
            None => Endpoint::from_shared(url.to_owned()),
        };
        Ok(endpoint?.local_address(self.local_address))
    }

    /// Creates a TLS channel that connects on first use. Each reconnect uses the current
    /// certificates.
    pub fn secured(self: &Arc<Self>, endpoint: &Endpoint) -> Channel {
        let connector = self.clone();
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_keepalive(endpoint.get_tcp_keepalive());
        tcp.set_local_address(self.local_address);
        endpoint.connect_with_connector_lazy(service_fn(move |address: Uri| {
            let (connector, connecting) = (connector.clone(), tcp.call(address.clone()));
            async move {
                // An IPv6 address is enclosed in brackets.
                let host = address.host().unwrap_or_default().trim_matches(['[', ']']);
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

    /// A peer that checks certificates also checks the source address. It must see the one chosen
    /// by `--feature-gates=SetMemberLocalAddr=true`, with and without TLS.
    #[tokio::test]
    async fn connections_use_the_configured_source_address() {
        let own = "127.0.0.7".parse().expect("an address");
        let connector = PeerConnector::new(&TransportSecurity::default(), Some(own));
        let connector = Arc::new(connector.expect("no certificate files are needed"));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound");
        for scheme in ["http", "https"] {
            let url = format!("{scheme}://{address}");
            let endpoint = connector.endpoint(&url).expect("a URL");
            let channel = match is_secure(&url) {
                true => connector.secured(&endpoint),
                false => endpoint.connect_lazy(),
            };
            let mut client = PeerClient::new(channel);
            let request = tokio::spawn(async move { client.members(MembersRequest {}).await });
            let (_, from) = listener.accept().await.expect("the client connects");
            assert_eq!(from.ip(), own, "{url}");
            request.abort();
        }
    }
}
