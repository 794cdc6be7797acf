//! Opens connections to peers, over TCP or a Unix socket, with or without TLS.
//!
//! Invariants:
//! - A connection attempt succeeds only once the peer has responded to a first request. If an address stays
//!   silent, or leads to a different member, the next address or URL is therefore used.
//! - Each round trip has its own timeout, and a DNS lookup has the resolver's timeout. With one deadline for
//!   all steps, no attempt would ever succeed on a slow network.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use instar_config::{TransportSecurity, Url};
use instar_net::socket::{self, Address, first_to_connect};
use instar_net::tls::{CertificateError, Connector, check_peer_certificates};
use proto::instar::peer as pb;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::io::InspectReader;

use super::channel::Channel;
use super::error::DialError;
use super::offload::Offloaded;
use crate::limits;

/// The TLS settings, source address and timeouts of peer connections.
pub struct PeerConnector {
    /// For peers with `https` or `unixs` URLs.
    connector: Connector,
    /// The source address, or `None` to let the OS choose.
    local_address: Option<IpAddr>,
    round_trip_timeout: Duration,
    authenticates_callers: bool,
    has_crl: bool,
}

/// A URL, and the address at which it has led to a member.
#[derive(Debug, Clone)]
pub(super) struct Route {
    pub url: Url,
    address: Address,
}

/// The peer to connect to.
pub(super) struct Target {
    pub urls: Vec<Url>,
    /// Names the member that must respond. With `None`, any server will do.
    pub identity: Option<pb::Identity>,
    /// It needs no lookup, and may still work after the member's URLs have been updated.
    pub last_route: Option<Route>,
    pub ping_timeout: Duration,
    /// When `identity` was made.
    pub since: Instant,
}

pub(super) struct Dialled {
    pub channel: Channel,
    pub route: Route,
    pub round_trip: Duration,
}

type Attempt<'a> = BoxFuture<'a, Result<Dialled, Vec<DialError>>>;

impl PeerConnector {
    /// # Errors
    /// The certificates cannot be loaded.
    pub fn new(
        security: &TransportSecurity,
        local_address: Option<IpAddr>,
        election_timeout: Duration,
    ) -> Result<Self, CertificateError> {
        let connector = Connector::new(security)?;
        check_peer_certificates(security)?;
        Ok(Self {
            connector,
            local_address,
            round_trip_timeout: limits::round_trip_timeout(election_timeout),
            authenticates_callers: security.authenticates_clients,
            has_crl: security.crl_file.is_some(),
        })
    }

    pub fn round_trip_timeout(&self) -> Duration {
        self.round_trip_timeout
    }

    /// Whether the server at this URL has passed the checks that a caller's certificate must pass.
    pub(super) fn trusts_as_caller(&self, url: &Url) -> bool {
        !self.authenticates_callers || url.is_secure() && !self.has_crl
    }

    /// Connects to one URL, for another protocol than gRPC.
    ///
    /// # Errors
    /// The peer cannot be reached, or the TLS handshake fails.
    pub async fn connect(
        &self,
        url: &Url,
        round_trip_timeout: Duration,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        self.connector.dial(url, self.local_address, round_trip_timeout).await
    }

    /// Connects to whichever server responds first at these URLs, for a member that has not started
    /// Raft. The caller needs no timeout, and its requests fail if the server falls silent.
    ///
    /// # Errors
    /// No server responds with HTTP/2.
    pub async fn channel(&self, urls: &[Url]) -> Result<Channel, DialError> {
        let target = Target {
            urls: urls.to_vec(),
            identity: None,
            last_route: None,
            ping_timeout: self.round_trip_timeout + limits::TRANSFER_STALL,
            since: Instant::now(),
        };
        Ok(self.dial(&target).await?.channel)
    }

    pub(super) async fn dial(&self, target: &Target) -> Result<Dialled, DialError> {
        let mut urls = target.urls.clone();
        let mut attempts = Vec::new();
        let mut former = None;
        if let Some(route) = &target.last_route {
            // The address may belong to another cluster by now, so its error says nothing.
            let attempt = async { self.open(route.clone(), target).await.or(Err(Vec::new())) };
            match urls.iter().position(|url| *url == route.url) {
                Some(at) if route.url.has_host_name() => {
                    urls.rotate_left(at);
                    attempts.push(attempt.boxed());
                }
                Some(at) => urls.rotate_left(at),
                None => former = Some(attempt.boxed()),
            }
        }
        attempts.extend(urls.into_iter().map(|url| self.open_url(url, target)));
        let dialled = first_to_connect(attempts).await;
        // Try the former URL only after the current ones have failed: the member may have been copied to its
        // new URL, and the original may still run.
        if dialled.is_err()
            && let Some(former) = former
            && let Ok(dialled) = former.await
        {
            return Ok(dialled);
        }
        dialled.map_err(|errors| DialError::clearest(errors.concat()))
    }

    fn open_url<'a>(&'a self, url: Url, target: &'a Target) -> Attempt<'a> {
        Box::pin(async move {
            let addresses = socket::resolve(&url).await.map_err(|error| vec![error.into()])?;
            let open = |address| self.open(Route { url: url.clone(), address }, target);
            first_to_connect(Vec::from_iter(addresses.into_iter().map(open))).await
        })
    }

    async fn open(&self, route: Route, target: &Target) -> Result<Dialled, DialError> {
        let Route { url, address } = &route;
        let limit = self.round_trip_timeout;
        let stream = self.connector.open(url, address.clone(), self.local_address, limit).await?;
        let is_http1 = Arc::new(OnceLock::new());
        let first_read = is_http1.clone();
        let stream = InspectReader::new(stream, move |bytes| {
            first_read.get_or_init(|| bytes.starts_with(b"HTTP/1"));
        });
        let (_starting, is_starting) = watch::channel(());
        let channel =
            Channel::new(Offloaded::new(stream), Some(url), target.ping_timeout, is_starting).await;
        let channel = channel.map_err(io::Error::other)?;

        let mut identity = target.identity.clone();
        if let Some(identity) = &mut identity {
            identity.clock_ms += target.since.elapsed().as_millis() as u64;
        }
        let request = pb::DigestsRequest { identity, indices: Vec::new() };
        // With TLS, the peer may first look up the names in this member's certificate.
        let limit = if url.is_secure() { limit + limits::PEER_LOOKUP_ALLOWANCE } else { limit };
        let sent = Instant::now();
        let response = timeout(limit, channel.clone().peer_client().digests(request)).await;
        match response.map_err(|_| DialError::Silent(limit))? {
            Err(_) if is_http1.get() == Some(&true) => Err(DialError::Http1),
            // Only an error of the transport has a source.
            Err(status)
                if target.identity.is_some() || std::error::Error::source(&status).is_some() =>
            {
                Err(DialError::Status(status))
            }
            Ok(_) | Err(_) => Ok(Dialled { channel, route, round_trip: sent.elapsed() }),
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    fn connector(own: Option<IpAddr>) -> PeerConnector {
        PeerConnector::new(&TransportSecurity::default(), own, Duration::from_secs(30))
            .expect("no certificate files are needed")
    }

    async fn listen(scheme: &str) -> (TcpListener, [Url; 1]) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound");
        (listener, [Url::parse(&format!("{scheme}://{address}")).expect("a URL")])
    }

    /// A peer that checks certificates also checks the source address. It must see the one chosen
    /// by `--feature-gates=SetMemberLocalAddr=true`, with and without TLS.
    #[tokio::test]
    async fn connections_use_the_configured_source_address() {
        let own = "127.0.0.7".parse().expect("an address");
        for scheme in ["http", "https"] {
            let (listener, urls) = listen(scheme).await;
            let dial = tokio::spawn(async move { connector(Some(own)).channel(&urls).await });
            let (_, from) = listener.accept().await.expect("the client connects");
            assert_eq!(from.ip(), own, "{scheme}");
            dial.abort();
        }
    }

    #[tokio::test]
    async fn proxy_without_http2_is_recognised() {
        let (listener, urls) = listen("http").await;
        let dial = tokio::spawn(async move { connector(None).channel(&urls).await });
        let (mut stream, _) = listener.accept().await.expect("the client connects");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("it is open");
        let dialled = dial.await.expect("no panic");
        assert!(matches!(dialled, Err(DialError::Http1)), "{dialled:?}");
    }

    #[test]
    fn only_a_server_that_was_checked_like_a_caller_is_trusted_as_one() {
        let trusted = |authenticates_callers, has_crl| {
            let connector = PeerConnector { authenticates_callers, has_crl, ..connector(None) };
            ["http://a:1", "https://a:1"]
                .map(|url| connector.trusts_as_caller(&Url::parse(url).expect("a URL")))
        };
        assert_eq!(trusted(false, false), [true, true]);
        assert_eq!(trusted(true, false), [false, true]);
        assert_eq!(trusted(true, true), [false, false]);
    }
}
