//! A client's TCP or Unix socket.

use std::io;
use std::net::TcpStream as StdTcpStream;
use std::os::unix::net::UnixStream as StdUnixStream;

use instar_env::simulator::Connection;
use instar_net::socket::Accepted;
pub(crate) use instar_net::socket::{Stream as ClientStream, remote};
use socket2::SockRef;
use tokio::net::{TcpStream, UnixStream};

use crate::limits;

/// A connection that is not registered with a runtime.
#[derive(Debug)]
pub enum Detached {
    Tcp(StdTcpStream),
    Unix(StdUnixStream),
    Simulated(Box<dyn Connection>),
}

impl Detached {
    /// Takes an accepted connection out of this thread's runtime.
    pub(crate) fn new(stream: ClientStream) -> io::Result<Detached> {
        if let Some(tcp) = stream.tcp() {
            SockRef::from(tcp).set_tcp_notsent_lowat(limits::UNSENT_SOCKET_BYTES)?;
        }
        Ok(match stream {
            ClientStream::Tcp(tcp) => Detached::Tcp(tcp.into_std()?),
            ClientStream::Accepted(accepted) => Detached::Tcp(accepted.into_tcp().into_std()?),
            ClientStream::Unix(unix) => Detached::Unix(unix.into_std()?),
            ClientStream::Simulated(stream) => Detached::Simulated(stream),
        })
    }

    /// Registers the connection. Call it on the thread that will serve it.
    pub fn attach(self) -> io::Result<ClientStream> {
        Ok(match self {
            Detached::Tcp(stream) => {
                ClientStream::Accepted(Accepted::new(TcpStream::from_std(stream)?))
            }
            Detached::Unix(stream) => ClientStream::Unix(UnixStream::from_std(stream)?),
            Detached::Simulated(stream) => ClientStream::Simulated(stream),
        })
    }
}

/// The first byte of a TLS handshake. Neither HTTP/1.1 nor HTTP/2 starts with it.
pub(crate) const HANDSHAKE: u8 = 22;

/// Peeks at the first byte to detect TLS. A Unix socket is bound once, so it never needs detection.
pub(crate) async fn begins_handshake(stream: &ClientStream) -> io::Result<bool> {
    let mut first = [0];
    let Some(tcp) = stream.tcp() else { return Ok(false) };
    Ok(tcp.peek(&mut first).await? == 1 && first == [HANDSHAKE])
}
