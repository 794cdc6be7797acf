//! A client's TCP or Unix socket.

use std::io;
use std::net::{SocketAddr, TcpStream as StdTcpStream};
use std::os::unix::net::UnixStream as StdUnixStream;

use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;

/// A connection that is not registered with a runtime.
#[derive(Debug)]
pub(crate) enum Detached {
    Tcp(StdTcpStream),
    Unix(StdUnixStream),
}

/// A connection registered with this thread's runtime.
pub(crate) type ClientStream = Either<TcpStream, UnixStream>;

impl Detached {
    /// Registers the connection. Call it on the thread that will serve it.
    pub(crate) fn attach(self) -> io::Result<ClientStream> {
        Ok(match self {
            Detached::Tcp(stream) => Either::Left(TcpStream::from_std(stream)?),
            Detached::Unix(stream) => Either::Right(UnixStream::from_std(stream)?),
        })
    }
}

/// The first byte of a TLS handshake. Neither HTTP/1.1 nor HTTP/2 starts with it.
const HANDSHAKE: u8 = 22;

/// The client's address. `None` for a Unix socket.
pub(crate) fn remote(stream: &ClientStream) -> Option<SocketAddr> {
    match stream {
        Either::Left(tcp) => tcp.peer_addr().ok(),
        Either::Right(_) => None,
    }
}

/// Peeks at the first byte to detect TLS. A Unix socket is bound once, so it never needs detection.
pub(crate) async fn begins_handshake(stream: &ClientStream) -> io::Result<bool> {
    let mut first = [0];
    match stream {
        Either::Left(tcp) => Ok(tcp.peek(&mut first).await? == 1 && first == [HANDSHAKE]),
        Either::Right(_) => Ok(false),
    }
}
