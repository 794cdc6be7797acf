//! Listening sockets. They are bound first at startup, so that a second server on the same ports
//! exits without changing anything.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use instar_config::{Config, ConsoleMode, ListenerKind, TransportSecurity, Url};
use instar_net::socket::Listening;
use instar_net::tls::{Acceptor, CertificateError};
use instar_raft::PeerListener;

/// The protocols served on a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocols {
    #[default]
    Everything,
    GrpcOnly,
    HttpOnly,
    /// Metrics and health checks.
    MetricsOnly,
}

/// Whether a socket uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Plain,
    Secure,
    /// The port is configured both with and without TLS; the client chooses.
    Either,
}

impl Transport {
    fn of(url: &Url) -> Transport {
        if url.is_secure() { Transport::Secure } else { Transport::Plain }
    }

    fn and(self, other: Transport) -> Transport {
        if self == other { self } else { Transport::Either }
    }
}

/// The configuration of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Port {
    pub protocols: Protocols,
    pub transport: Transport,
    /// False for a Unix socket: a browser reaches one only through a proxy, which may be public.
    pub(crate) has_loopback_address: bool,
}

impl Port {
    fn new(url: &Url, protocols: Protocols) -> Port {
        let has_loopback_address = url.is_loopback() && url.socket_path().is_none();
        Port { protocols, transport: Transport::of(url), has_loopback_address }
    }

    pub(crate) fn has_console(self, mode: ConsoleMode) -> bool {
        let is_enabled = match mode {
            ConsoleMode::Auto => self.has_loopback_address,
            ConsoleMode::On => true,
            ConsoleMode::Off => false,
        };
        is_enabled && matches!(self.protocols, Protocols::Everything | Protocols::HttpOnly)
    }
}

/// Sockets that are bound but not served yet.
#[derive(Debug, Default)]
pub struct Listeners {
    sockets: Vec<(Port, Listening)>,
    reuse_port: bool,
    acceptor: Option<Arc<Acceptor>>,
}

/// Why a URL cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(
        "cannot listen on {url}: the port is in use; stop the other server, or change --{flag}"
    )]
    InUse { url: String, flag: &'static str },
    #[error("cannot listen on {url}: {source}; change --{flag}")]
    Failed { url: String, flag: &'static str, source: io::Error },
}

impl Listeners {
    /// Binds all listeners but those for peers.
    ///
    /// # Errors
    /// As for `bind`.
    pub fn for_clients(config: &Config) -> Result<Listeners, BindError> {
        let has_http_listeners = !config.listen_urls(ListenerKind::ClientHttp).is_empty();
        ListenerKind::ALL.into_iter().try_fold(Listeners::none(config.reuse_port), |bound, kind| {
            let protocols = match kind {
                ListenerKind::Client if has_http_listeners => Protocols::GrpcOnly,
                ListenerKind::Client => Protocols::Everything,
                ListenerKind::ClientHttp => Protocols::HttpOnly,
                ListenerKind::Metrics => Protocols::MetricsOnly,
                ListenerKind::Peer => return Ok(bound),
            };
            bound.and(config.listen_urls(kind), kind.flag(), protocols)
        })
    }

    /// Binds the listeners for peers.
    ///
    /// # Errors
    /// As for `bind`.
    pub fn for_peers(config: &Config) -> Result<Listeners, BindError> {
        let urls = config.listen_urls(ListenerKind::Peer);
        let flag = ListenerKind::Peer.flag();
        Listeners::none(config.reuse_port).and(urls, flag, Protocols::Everything)
    }

    /// Binds a socket for each URL. `flag` names their source in errors.
    ///
    /// # Errors
    /// A URL cannot be bound. The sockets bound before it are closed.
    pub fn bind(urls: &[Url], flag: &'static str) -> Result<Listeners, BindError> {
        Listeners::default().and(urls, flag, Protocols::Everything)
    }

    /// An empty set. With `reuse_port`, other servers may listen on the same ports, and the
    /// kernel distributes connections among them.
    pub fn none(reuse_port: bool) -> Listeners {
        Listeners { reuse_port, ..Listeners::default() }
    }

    /// Loads the TLS configuration if any URL needs it. `endpoint` names the kind of client in
    /// logs.
    ///
    /// # Errors
    /// A certificate or key file cannot be used.
    pub fn secured(
        self,
        security: &TransportSecurity,
        endpoint: &'static str,
    ) -> Result<Listeners, CertificateError> {
        let is_wanted = self.sockets.iter().any(|(port, _)| port.transport != Transport::Plain);
        let acceptor = if is_wanted { Acceptor::new(security, endpoint)? } else { None };
        Ok(Listeners { acceptor, ..self })
    }

    /// Binds more sockets, for the given protocols.
    ///
    /// # Errors
    /// As for `bind`. All sockets are closed.
    pub fn and(
        mut self,
        urls: &[Url],
        flag: &'static str,
        protocols: Protocols,
    ) -> Result<Listeners, BindError> {
        let first = self.sockets.len();
        for url in urls {
            let port = Port::new(url, protocols);
            let invalid = || io::Error::from(io::ErrorKind::InvalidInput);
            let bound = match (url.socket_path(), url.bind_address()) {
                (Some(path), _) => Listening::unix(path).map(Some),
                (_, Some(address)) => match self.find(first, address) {
                    // The URLs may name both localhost and 127.0.0.1, or one port with and without
                    // TLS.
                    Some(known) => {
                        known.transport = known.transport.and(port.transport);
                        Ok(None)
                    }
                    None => bind(address, urls, self.reuse_port).map(Some),
                },
                (None, None) => Err(invalid()),
            };
            let bound = bound.map_err(|source| match source.kind() {
                io::ErrorKind::AddrInUse => BindError::InUse { url: url.to_string(), flag },
                _ => BindError::Failed { url: url.to_string(), flag, source },
            })?;
            self.sockets.extend(bound.map(|socket| (port, socket)));
        }
        Ok(self)
    }

    /// The port already bound to `address`, among the sockets from index `first`.
    fn find(&mut self, first: usize, address: SocketAddr) -> Option<&mut Port> {
        let is_bound = |socket: &Listening| {
            socket.address().is_some_and(|bound| {
                if address.ip().is_unspecified() {
                    bound.ip().is_unspecified() && bound.port() == address.port()
                } else {
                    bound == address
                }
            })
        };
        let found = self.sockets[first..].iter_mut().find(|(_, socket)| is_bound(socket));
        found.map(|(port, _)| port)
    }

    /// The bound TCP addresses, with port 0 resolved to the assigned port.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.sockets.iter().filter_map(|(_, socket)| socket.address()).collect()
    }

    /// The URLs at which a browser on this host finds the web console.
    pub(crate) fn console_urls(&self, mode: ConsoleMode) -> Vec<String> {
        let url = |(port, socket): &(Port, Listening)| {
            if !port.has_console(mode) {
                return None;
            }
            let mut address = socket.address()?;
            if address.ip().is_unspecified() {
                address.set_ip(Ipv4Addr::LOCALHOST.into());
            }
            let scheme = if port.transport == Transport::Plain { "http" } else { "https" };
            Some(format!("{scheme}://{address}/ui/"))
        };
        self.sockets.iter().filter_map(url).collect()
    }

    /// The same sockets, for a server that runs before the one that gets `self`. Connections that
    /// arrive between the two wait, instead of being refused.
    ///
    /// # Errors
    /// There is no free file descriptor.
    pub fn try_clone(&self) -> io::Result<Listeners> {
        let sockets = self.sockets.iter().map(|(port, socket)| Ok((*port, socket.try_clone()?)));
        let sockets = sockets.collect::<io::Result<_>>()?;
        Ok(Listeners { sockets, reuse_port: self.reuse_port, acceptor: self.acceptor() })
    }

    pub fn acceptor(&self) -> Option<Arc<Acceptor>> {
        self.acceptor.clone()
    }

    pub(crate) fn into_listening(self) -> Vec<(Port, Listening)> {
        self.sockets
    }

    /// The sockets, as peer listeners. A port configured with and without TLS accepts only TLS.
    pub fn into_peer_listeners(self) -> Vec<PeerListener> {
        let listener = |(port, socket): (Port, Listening)| PeerListener {
            socket,
            acceptor: if port.transport == Transport::Plain { None } else { self.acceptor.clone() },
        };
        self.sockets.into_iter().map(listener).collect()
    }
}

/// Binds one address of `urls`. As in Go, `0.0.0.0` and `::` both mean IPv4 and IPv6. The exception
/// is `0.0.0.0` next to a particular IPv6 address on the same port, which it would conflict with.
fn bind(address: SocketAddr, urls: &[Url], shares_port: bool) -> io::Result<Listening> {
    let conflicts = |other: SocketAddr| {
        other.port() == address.port()
            && matches!(other.ip(), IpAddr::V6(ip) if ip != Ipv6Addr::UNSPECIFIED)
    };
    let mut others = urls.iter().filter_map(Url::bind_address);
    if address.ip().is_unspecified() && !others.any(conflicts) {
        Listening::wildcard(address.port(), shares_port)
    } else {
        Listening::tcp(address, shares_port)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn wildcards_share_a_socket_and_leave_room_for_a_listed_ipv6_address() {
        // Keeps the port from other tests.
        let first = Listening::wildcard(0, true).unwrap();
        let wildcard = first.address().unwrap();
        let bound = |hosts: [&str; 2]| {
            let url = |host| Url::parse(&format!("http://{host}:{}", wildcard.port())).unwrap();
            let listeners = Listeners::none(true);
            listeners.and(&hosts.map(url), "listen-peer-urls", Protocols::Everything).unwrap()
        };
        assert_eq!(bound(["0.0.0.0", "[::]"]).addresses(), [wildcard]);
        if std::net::TcpListener::bind("[::1]:0").is_ok() {
            let addresses = bound(["0.0.0.0", "[::1]"]).addresses();
            let hosts: Vec<_> = addresses.iter().map(|each| each.ip().to_string()).collect();
            assert_eq!(hosts, ["0.0.0.0", "::1"]);
        }
    }

    #[test]
    fn console_is_on_loopback_listeners_by_default() {
        let served = |url, protocols| {
            let port = Port::new(&Url::parse(url).unwrap(), protocols);
            [ConsoleMode::Auto, ConsoleMode::On, ConsoleMode::Off].map(|it| port.has_console(it))
        };
        for url in ["http://127.0.0.1:1", "https://localhost:1", "http://[::1]:1"] {
            assert_eq!(served(url, Protocols::Everything), [true, true, false], "{url}");
            assert_eq!(served(url, Protocols::HttpOnly), [true, true, false], "{url}");
            assert_eq!(served(url, Protocols::MetricsOnly), [false; 3], "{url}");
        }
        for url in ["http://0.0.0.0:1", "http://[::]:1", "https://192.0.2.1:1", "unix://socket"] {
            assert_eq!(served(url, Protocols::Everything), [false, true, false], "{url}");
        }
    }

    #[test]
    fn port_in_use_is_rejected() {
        let any = Url::parse("http://127.0.0.1:0").unwrap();
        let first = Listeners::bind(&[any], "listen-client-urls").unwrap();
        let port = first.addresses()[0].port();
        let url = Url::parse(&format!("http://127.0.0.1:{port}")).unwrap();
        let error = Listeners::bind(std::slice::from_ref(&url), "listen-client-urls").unwrap_err();
        assert_eq!(
            error.to_string(),
            format!(
                "cannot listen on {url}: the port is in use; stop the other server, or change --listen-client-urls"
            )
        );
        drop(first);
        let localhost = Url::parse(&format!("http://localhost:{port}")).unwrap();
        let both = Listeners::bind(&[url, localhost], "listen-client-urls").unwrap();
        assert_eq!(both.addresses().len(), 1);
    }

    #[test]
    fn port_is_shared_only_if_all_servers_opt_in() {
        let bind = |port| {
            let url = Url::parse(&format!("http://127.0.0.1:{port}")).unwrap();
            Listeners::none(true).and(&[url], "listen-client-urls", Protocols::Everything)
        };
        let first = bind(0).unwrap();
        let port = first.addresses()[0].port();
        assert_eq!(bind(port).unwrap().addresses(), first.addresses());
        let url = Url::parse(&format!("http://127.0.0.1:{port}")).unwrap();
        let error = Listeners::bind(&[url], "listen-client-urls").unwrap_err();
        assert!(matches!(error, BindError::InUse { .. }), "{error}");
    }

    #[test]
    fn unix_socket_is_exclusive_and_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
        let bind = || Listeners::bind(std::slice::from_ref(&url), "listen-client-urls");
        let first = bind().unwrap();
        assert!(matches!(bind().unwrap_err(), BindError::InUse { .. }));
        drop(first);
        assert!(!path.exists());
        // A socket left by a killed server is replaced. Any other file is not.
        drop(UnixListener::bind(&path).unwrap());
        drop(bind().unwrap());
        std::fs::write(&path, "mine").unwrap();
        assert!(bind().is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
    }
}
