//! Outgoing connections. Attempts overlap, as in "Happy Eyeballs" (RFC 8305).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use instar_config::Url;
use instar_env::simulator;
use tokio::net::{TcpSocket, UnixStream, lookup_host};

use super::{Stream, configure};
use crate::limits;

/// Where a URL leads at the moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

/// The addresses of a URL, in the order in which to try them. Only the system's resolver knows how
/// long a lookup may take, so callers must not give it a timeout and then repeat it.
///
/// # Errors
/// The name does not resolve.
pub async fn resolve(url: &Url) -> io::Result<Vec<Address>> {
    if let Some(lookup) = simulator::current().map(|it| it.resolve(url.host())) {
        return Ok(vec![Address::Tcp((lookup.await?, url.port()).into())]);
    }
    if let Some(path) = url.socket_path() {
        return Ok(vec![Address::Unix(path.to_owned())]);
    }
    let host = if url.host().is_empty() { "localhost" } else { url.host() };
    let addresses = alternate_families(lookup_host((host, url.port())).await?.collect());
    Ok(addresses.into_iter().map(Address::Tcp).collect())
}

/// Connects without TLS. `source` is used for an address of its own family.
///
/// # Errors
/// The address does not accept the connection.
pub async fn connect(address: &Address, source: Option<IpAddr>) -> io::Result<Stream> {
    match address {
        Address::Tcp(address) => tcp(*address, source).await,
        Address::Unix(path) => UnixStream::connect(path).await.map(Stream::Unix),
    }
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
    if let Some(connecting) = simulator::current().map(|it| it.connect(address)) {
        return connecting.await.map(Stream::Simulated);
    }
    let address = match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        IpAddr::V6(_) => address,
    };
    let socket = if address.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    if let Some(source) = source.filter(|source| source.is_ipv6() == address.is_ipv6()) {
        socket.bind((source, 0).into())?;
    }
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(limits::TCP_UNACKNOWLEDGED))?;
    configure(socket.connect(address).await?).map(Stream::Tcp)
}

/// Returns the first connection that succeeds, and drops the other attempts. The next attempt
/// starts when one fails, or after `limits::NEXT_ADDRESS_DELAY`.
///
/// # Errors
/// All attempts failed. The errors are in the order of the attempts.
pub async fn first_to_connect<T, E>(
    attempts: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut errors = BTreeMap::new();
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
            Some((index, Err(error))) => drop(errors.insert(index, error)),
            None => return Err(errors.into_values().collect()),
        }
    }
}
