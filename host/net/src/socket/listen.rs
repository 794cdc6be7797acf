//! Listening sockets. They can be bound before a runtime exists.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_env::simulator::{self, Listener};
use socket2::{Domain, Protocol, Socket, Type};

use super::{Accepted, Stream, configure};
use crate::limits;

/// A listening socket that is not registered with a runtime.
#[derive(Debug)]
pub enum Listening {
    Tcp(TcpListener),
    Unix(UnixListener, Arc<SocketFile>),
    /// The simulator binds the address when the socket is registered.
    Simulated(SocketAddr),
}

/// The file of a Unix socket, removed on drop.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may already have been removed.
        drop(std::fs::remove_file(&self.0));
    }
}

impl Listening {
    /// Listens on exactly this address. With `shares_port`, other sockets may do so too.
    ///
    /// # Errors
    /// The address is in use, or does not belong to this host.
    pub fn tcp(address: SocketAddr, shares_port: bool) -> io::Result<Listening> {
        if simulator::current().is_some() {
            return Ok(Listening::Simulated(address));
        }
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        if address.is_ipv6() {
            // The default depends on the host's `net.ipv6.bindv6only`.
            socket.set_only_v6(false)?;
        }
        // Allows a restart while old connections linger. It does not let two servers share a port.
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shares_port)?;
        socket.bind(&address.into())?;
        socket.listen(limits::LISTEN_BACKLOG)?;
        Ok(Listening::Tcp(socket.into()))
    }

    /// Listens on all IPv4 and IPv6 addresses, or only on IPv4 if the host has no IPv6.
    ///
    /// # Errors
    /// The port is in use, or privileged.
    pub fn wildcard(port: u16, shares_port: bool) -> io::Result<Listening> {
        on_either_family(port, |address| Listening::tcp(address, shares_port))
    }

    /// Listens on a Unix socket. Replaces a stale socket file, but not one that is in use.
    ///
    /// # Errors
    /// The path is in use, or cannot be created.
    pub fn unix(path: &Path) -> io::Result<Listening> {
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
        Ok(Listening::Unix(UnixListener::bind(path)?, Arc::new(SocketFile(path.to_owned()))))
    }

    /// Another handle to the socket, which stays open until all are dropped.
    ///
    /// # Errors
    /// There is no free file descriptor.
    pub fn try_clone(&self) -> io::Result<Listening> {
        Ok(match self {
            Listening::Tcp(socket) => Listening::Tcp(socket.try_clone()?),
            Listening::Unix(socket, file) => Listening::Unix(socket.try_clone()?, file.clone()),
            Listening::Simulated(address) => Listening::Simulated(*address),
        })
    }

    /// The bound address, with port 0 resolved. `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listening::Tcp(socket) => socket.local_addr().ok(),
            Listening::Unix(..) => None,
            Listening::Simulated(address) => Some(*address),
        }
    }
}

pub(super) fn on_either_family<T>(
    port: u16,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    match bind((Ipv6Addr::UNSPECIFIED, port).into()) {
        // Kernels and sandboxes report the lack of IPv6 with many different errors. An error that has another
        // cause will occur again with IPv4.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, port).into())
        }
        bound => bound,
    }
}

/// A listening socket that is registered with a runtime.
#[derive(Debug)]
pub struct Accepting(Registered);

#[derive(Debug)]
enum Registered {
    Tcp(tokio::net::TcpListener),
    Unix { socket: tokio::net::UnixListener, _file: Arc<SocketFile> },
    Simulated(Box<dyn Listener>),
}

impl Accepting {
    /// Registers the socket with the current runtime.
    ///
    /// # Errors
    /// The operating system refuses.
    pub fn new(socket: Listening) -> io::Result<Accepting> {
        Ok(Accepting(match socket {
            Listening::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                Registered::Tcp(tokio::net::TcpListener::from_std(socket)?)
            }
            Listening::Unix(socket, file) => {
                socket.set_nonblocking(true)?;
                Registered::Unix {
                    socket: tokio::net::UnixListener::from_std(socket)?,
                    _file: file,
                }
            }
            Listening::Simulated(address) => {
                let simulator = simulator::current().ok_or(io::ErrorKind::Unsupported)?;
                Registered::Simulated(simulator.listen(address)?)
            }
        }))
    }

    /// Waits for a connection, skipping those that their clients have already closed.
    ///
    /// # Errors
    /// The error is likely to recur, such as running out of file descriptors.
    pub async fn accept(&self) -> io::Result<Stream> {
        use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
        let transient = [ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted];
        loop {
            let accepted = match &self.0 {
                // Some systems refuse socket options once the other end is gone.
                Registered::Tcp(tcp) => tcp.accept().await.map(|(stream, _)| {
                    configure(stream).ok().map(Accepted::new).map(Stream::Accepted)
                }),
                Registered::Unix { socket, .. } => {
                    socket.accept().await.map(|(stream, _)| Some(Stream::Unix(stream)))
                }
                Registered::Simulated(socket) => {
                    socket.accept().await.map(Stream::Simulated).map(Some)
                }
            };
            match accepted {
                Ok(Some(stream)) => return Ok(stream),
                Err(error) if !transient.contains(&error.kind()) => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
    }
}
