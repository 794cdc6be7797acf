//! Outgoing connections. Attempts overlap, as in "Happy Eyeballs" (RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use instar_config::Url;
use instar_env::simulator;
use tokio::net::{TcpSocket, UnixStream, lookup_host};

use super::{Stream, configure};
use crate::limits;

/// Connects to the host and port of a URL, or to its Unix socket, without TLS. A host name is
/// resolved again on each call. `source` is used for the addresses of its own family.
///
/// # Errors
/// The name does not resolve, or none of its addresses accepts the connection.
pub async fn connect(url: &Url, source: Option<IpAddr>) -> io::Result<Stream> {
    if let Some(connecting) = simulator::current().map(|it| it.connect(url.host(), url.port())) {
        return connecting.await.map(Stream::Simulated);
    }
    if let Some(path) = url.socket_path() {
        return UnixStream::connect(path).await.map(Stream::Unix);
    }
    let host = if url.host().is_empty() { "localhost" } else { url.host() };
    let addresses = alternate_families(lookup_host((host, url.port())).await?.collect());
    first_to_connect(addresses.into_iter().map(move |address| tcp(address, source))).await
}

/// Keeps the resolver's order within a family, so that a broken family costs only one delay.
pub(super) fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let preferred = addresses.first().map(SocketAddr::is_ipv6);
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.iter().partition(|address| Some(address.is_ipv6()) == preferred);
    let pairs = (0..addresses.len()).flat_map(|index| [first.get(index), second.get(index)]);
    pairs.flatten().map(|address: &&SocketAddr| **address).collect()
}

async fn tcp(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream> {
    let address = match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    };
    let socket = if address.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    if let Some(source) = source.filter(|source| source.is_ipv6() == address.is_ipv6()) {
        socket.bind((source, 0).into())?;
    }
    configure(socket.connect(address).await?)
}

/// Returns the first connection that succeeds, and drops the other attempts. The next attempt
/// starts when one fails, or after `limits::NEXT_ADDRESS_DELAY`.
///
/// # Errors
/// All attempts failed. The error is that of the first one in the list.
pub async fn first_to_connect<T>(
    attempts: impl IntoIterator<Item = impl Future<Output = io::Result<T>>>,
) -> io::Result<T> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::InvalidInput, "there is no address to dial");
    loop {
        let finished = match waiting.next() {
            Some((index, attempt)) => {
                running.push(async move { (index, attempt.await) });
                match tokio::time::timeout(limits::NEXT_ADDRESS_DELAY, running.next()).await {
                    Ok(finished) => finished,
                    Err(_) => continue,
                }
            }
            None => running.next().await,
        };
        match finished {
            Some((_, Ok(connected))) => return Ok(connected),
            Some((0, Err(first))) => error = first,
            Some((_, Err(_))) => {}
            None => return Err(error),
        }
    }
}
