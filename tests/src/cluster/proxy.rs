//! A proxy in front of a member's port that simulates a distant client or a slow link.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::wire::{self, Shape, Wire};

/// Dropping the proxy stops it and closes its connections.
#[derive(Debug)]
pub struct Proxy {
    /// `host:port` for clients.
    pub address: String,
    wires: Arc<[Wire; 2]>,
    _accepting: JoinSet<()>,
}

impl Proxy {
    /// Forwards to `target` (`host:port`), with this shape in each direction.
    pub fn start(target: &str, shape: Shape) -> Result<Self> {
        Self::serve(wire::listen().context("start a proxy")?, target, shape)
    }

    /// Forwards from a given address, without a delay.
    pub fn start_at(address: SocketAddr, target: &str) -> Result<Self> {
        let listener = std::net::TcpListener::bind(address).context("start a proxy")?;
        listener.set_nonblocking(true)?;
        Self::serve(TcpListener::from_std(listener)?, target, Shape::default())
    }

    fn serve(listener: TcpListener, target: &str, shape: Shape) -> Result<Self> {
        let address = listener.local_addr()?.to_string();
        let wires = Arc::new([Wire::new(shape), Wire::new(shape)]);
        let (target, shared) = (target.to_owned(), wires.clone());
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            // `accept` fails only if the process is out of file descriptors, and then no test can
            // continue.
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let (target, wires) = (target.clone(), shared.clone());
                connections
                    .spawn(async move { wire::relay(client, &target, &wires[0], &wires[1]).await });
            }
        });
        Ok(Self { address, wires, _accepting: accepting })
    }

    /// Changes both directions, for open connections too.
    pub fn set_shape(&self, shape: Shape) {
        self.wires.iter().for_each(|wire| wire.set_shape(shape));
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    /// Sends `length` bytes through the proxy to an echo server, checks that they return unchanged
    /// and followed by EOF, and returns the elapsed time.
    async fn echo(shape: Shape, length: usize) -> Duration {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::start(&server.local_addr().unwrap().to_string(), shape).unwrap();
        tokio::spawn(async move {
            let (mut from, mut to) = server.accept().await.unwrap().0.into_split();
            tokio::io::copy(&mut from, &mut to).await.unwrap();
        });
        let started = Instant::now();
        let (mut from, mut to) = TcpStream::connect(&proxy.address).await.unwrap().into_split();
        let sent: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        let mut received = Vec::new();
        let send = async {
            to.write_all(&sent).await?;
            to.shutdown().await
        };
        tokio::try_join!(send, from.read_to_end(&mut received)).unwrap();
        assert!(received == sent, "{} of {length} bytes came back", received.len());
        started.elapsed()
    }

    /// Checks only lower bounds, which also hold on a busy host.
    #[tokio::test]
    async fn bytes_are_delayed_and_throttled_and_stay_in_order() {
        let round_trip = Duration::from_millis(60);
        let far = Shape { jitter: round_trip, ..Shape::round_trip(round_trip) };
        assert!(echo(far, 3 << 20).await >= 2 * round_trip);
        assert!(echo(Shape::throttled(500_000), 100_000).await >= Duration::from_millis(200));
        echo(Shape::default(), 10 << 20).await;
    }
}
