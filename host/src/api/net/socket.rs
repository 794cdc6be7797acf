//! A client's connection: TCP, or a unix socket.

use std::io;
use std::net::{SocketAddr, TcpStream as StdTcpStream};
use std::os::unix::net::UnixStream as StdUnixStream;

use tokio::net::{TcpStream, UnixStream};
use tokio_util::either::Either;

/// A connection that belongs to no runtime yet.
#[derive(Debug)]
pub(crate) enum Detached {
    Tcp(StdTcpStream),
    Unix(StdUnixStream),
}

/// A connection of this thread's runtime.
pub(crate) type ClientStream = Either<TcpStream, UnixStream>;

impl Detached {
    /// Takes the connection over, on the thread that is to serve it.
    pub(crate) fn attach(self) -> io::Result<ClientStream> {
        Ok(match self {
            Detached::Tcp(stream) => Either::Left(TcpStream::from_std(stream)?),
            Detached::Unix(stream) => Either::Right(UnixStream::from_std(stream)?),
        })
    }
}

/// What a handshake of TLS begins with, and neither HTTP/1.1 nor HTTP/2 does.
const HANDSHAKE: u8 = 22;

/// Where the client is; none if on this machine, behind a unix socket.
pub(crate) fn remote(stream: &ClientStream) -> Option<SocketAddr> {
    match stream {
        Either::Left(tcp) => tcp.peer_addr().ok(),
        Either::Right(_) => None,
    }
}

/// Waits for the first byte, and leaves it there. A path is bound once, so that a unix socket has no choice.
pub(crate) async fn begins_handshake(stream: &ClientStream) -> io::Result<bool> {
    let mut first = [0];
    match stream {
        Either::Left(tcp) => Ok(tcp.peek(&mut first).await? == 1 && first == [HANDSHAKE]),
        Either::Right(_) => Ok(false),
    }
}
