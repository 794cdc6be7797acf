//! TCP and Unix sockets that behave like Go's, as deployments of etcd expect.
//!
//! - A wildcard address listens on IPv4 and IPv6.
//! - An IPv4 client has an IPv4 address, even on a socket for both families.
//! - Every TCP connection has `TCP_NODELAY` and keepalive probes.
//! - Unlike in Go, a connection to a dead host ends within about a minute.
//! - An address that does not respond delays the next one only briefly.

mod accepted;
mod dial;
mod listen;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;

pub use accepted::Accepted;
pub use dial::{Address, connect, first_to_connect, resolve};
pub use listen::{Accepting, Listening, SocketFile};
use socket2::{SockRef, TcpKeepalive};
pub use stream::Stream;
use tokio::net::TcpStream;

use crate::limits;

/// The address of the other end. `None` for a Unix socket.
pub fn remote(stream: &Stream) -> Option<SocketAddr> {
    let mut address = stream.tcp()?.peer_addr().ok()?;
    address.set_ip(address.ip().to_canonical());
    Some(address)
}

fn configure(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(limits::TCP_KEEPALIVE)
        .with_interval(limits::TCP_KEEPALIVE_RETRY)
        .with_retries(limits::TCP_KEEPALIVE_PROBES);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(stream)
}
