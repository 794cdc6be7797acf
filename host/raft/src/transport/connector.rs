//! Creates connections to peers, over TCP or a Unix socket, with or without TLS.
//!
//! tonic's own connector is not used: it knows only one URL, and cannot reload certificates.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use http::Uri;
use hyper_util::rt::TokioIo;
use instar_config::{TransportSecurity, Url};
use instar_net::socket::first_to_connect;
use instar_net::tls::{CertificateError, Connector, check_peer_certificates};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// The TLS settings and source address for peer connections.
pub struct PeerConnector {
    /// For peers with `https` or `unixs` URLs.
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
        let connector = Connector::new(security)?;
        check_peer_certificates(security)?;
        Ok(Self { connector, local_address })
    }

    /// Connects to one URL, with TLS if its scheme says so.
    ///
    /// # Errors
    /// The peer cannot be reached, or the TLS handshake fails.
    pub async fn connect(
        &self,
        url: &Url,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        self.connector.dial(url, self.local_address).await
    }

    /// Creates a channel to a member that connects on first use. `configure` sets its HTTP/2
    /// options and timeouts.
    ///
    /// Any of the member's URLs will do. As in etcd, each reconnect starts with the next one, in
    /// case a proxy accepts connections that it cannot forward.
    pub fn channel(
        self: &Arc<Self>,
        mut urls: Vec<Url>,
        configure: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Channel {
        let endpoint = configure(endpoint(urls.first()));
        let connector = self.clone();
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let connect = |url: &Url| {
                let connector = connector.clone();
                let url = url.clone();
                async move { connector.connect(&url).await.map(TokioIo::new) }
            };
            let attempts: Vec<_> = urls.iter().map(connect).collect();
            urls.rotate_left(attempts.len().min(1));
            first_to_connect(attempts)
        }))
    }
}

/// The URI of an endpoint only becomes the `:authority` of requests, by which a proxy may route.
fn endpoint(url: Option<&Url>) -> Endpoint {
    let address = url.filter(|url| !url.host().is_empty());
    let address = address.and_then(|url| url.as_str().split_once("://"));
    let named = address.and_then(|(_, rest)| Endpoint::from_shared(format!("http://{rest}")).ok());
    named.unwrap_or_else(|| Endpoint::from_static("http://localhost"))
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
            let url = Url::parse(&format!("{scheme}://{address}")).expect("a URL");
            let channel = connector.channel(vec![url.clone()], |endpoint| endpoint);
            let mut client = PeerClient::new(channel);
            let request =
                tokio::spawn(async move { client.members(MembersRequest::default()).await });
            let (_, from) = listener.accept().await.expect("the client connects");
            assert_eq!(from.ip(), own, "{url}");
            request.abort();
        }
    }
}
