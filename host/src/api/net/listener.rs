//! Listening sockets. They are bound first at startup, so that a second server on the same ports
//! exits without changing anything.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_config::{TransportSecurity, Url, limits};
use instar_net::tls::{Acceptor, CertificateError};
use socket2::{Domain, Protocol, Socket, Type};

use crate::raft::PeerListener;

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
pub(crate) enum Transport {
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
pub(crate) struct Port {
    pub(crate) protocols: Protocols,
    pub(crate) transport: Transport,
}

/// A listening socket.
#[derive(Debug)]
pub(crate) enum Listening {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

/// The file of a Unix socket, removed on drop.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may already have been removed.
        drop(std::fs::remove_file(&self.0));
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
            let port = Port { protocols, transport: Transport::of(url) };
            let invalid = || io::Error::from(io::ErrorKind::InvalidInput);
            let bound = match (url.socket_path(), url.bind_address()) {
                (Some(path), _) => bind_unix(path).map(Some),
                (_, Some(address)) => match self.find(first, address) {
                    // The URLs may name both localhost and 127.0.0.1, or one port with and without
                    // TLS.
                    Some(known) => {
                        known.transport = known.transport.and(port.transport);
                        Ok(None)
                    }
                    None => {
                        bind(address, self.reuse_port).map(|socket| Some(Listening::Tcp(socket)))
                    }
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
        let is_bound = |socket: &Listening| match socket {
            Listening::Tcp(socket) => socket.local_addr().is_ok_and(|bound| bound == address),
            Listening::Unix(..) => false,
        };
        let found = self.sockets[first..].iter_mut().find(|(_, socket)| is_bound(socket));
        found.map(|(port, _)| port)
    }

    /// The bound TCP addresses, with port 0 resolved to the assigned port.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let address = |(_, socket): &(Port, Listening)| match socket {
            Listening::Tcp(socket) => socket.local_addr().ok(),
            Listening::Unix(..) => None,
        };
        self.sockets.iter().filter_map(address).collect()
    }

    pub(crate) fn acceptor(&self) -> Option<Arc<Acceptor>> {
        self.acceptor.clone()
    }

    pub(crate) fn into_listening(self) -> Vec<(Port, Listening)> {
        self.sockets
    }

    /// The TCP sockets, as peer listeners. A port configured with and without TLS accepts only TLS.
    pub fn into_peer_listeners(self) -> Vec<PeerListener> {
        let acceptor = self.acceptor;
        let tcp = |(port, socket): (Port, Listening)| match socket {
            Listening::Tcp(socket) => Some(PeerListener {
                socket,
                acceptor: acceptor.clone().filter(|_| port.transport != Transport::Plain),
            }),
            Listening::Unix(..) => None,
        };
        self.sockets.into_iter().filter_map(tcp).collect()
    }
}

fn bind(address: SocketAddr, shares_port: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Allows a restart while old connections linger. It does not let two servers share a port.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shares_port)?;
    socket.bind(&address.into())?;
    socket.listen(limits::LISTEN_BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// Binds a Unix socket. Replaces a stale socket file, but not one that is in use.
fn bind_unix(path: &Path) -> io::Result<Listening> {
    match UnixStream::connect(path) {
        Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
        // A file that is not a socket also refuses connections.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            if std::fs::symlink_metadata(path)?.file_type().is_socket() {
                std::fs::remove_file(path)?;
            }
        }
        // Usually the file does not exist. `bind` reports any other problem.
        Err(_) => {}
    }
    let socket = UnixListener::bind(path)?;
    let file = SocketFile(path.to_owned());
    socket.set_nonblocking(true)?;
    Ok(Listening::Unix(socket, file))
}

#[cfg(test)]
mod tests {
    use super::*;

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
