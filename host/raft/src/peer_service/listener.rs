//! Accepts peer connections. Their number is limited, because anyone who reaches the port can
//! connect.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use instar_net::socket::{self, Accepting};
use instar_net::tls::{Acceptor, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, DuplexStream, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::inflow::ReadCounter;
use crate::limits;

/// Accepts connections while slots are free, and closes any others immediately. TLS handshakes run
/// concurrently, so a slow one delays no other.
pub fn accept(
    listener: Accepting,
    acceptor: Option<Arc<Acceptor>>,
    slots: Arc<Semaphore>,
) -> impl Stream<Item = io::Result<PeerStream>> + Send {
    let incoming = futures_util::stream::unfold(listener, |listener| async move {
        Some((listener.accept().await, listener))
    });
    let accepted = incoming.filter_map(move |accepted| {
        let slot = slots.clone().try_acquire_owned();
        async move {
            match (accepted, slot) {
                (Ok(stream), Ok(slot)) => Some((stream, slot)),
                (Ok(_), Err(_)) => {
                    let limit = limits::PEER_CONNECTIONS;
                    tracing::warn!(limit, "too many peer connections; rejected one");
                    None
                }
                (Err(error), _) => {
                    tracing::warn!(%error, "cannot accept a peer connection; retrying");
                    tokio::time::sleep(limits::ACCEPT_BACKOFF).await;
                    None
                }
            }
        }
    });
    accepted
        .map(move |(stream, slot)| handshake(stream, slot, acceptor.clone()))
        // One more than the slots, so that excess connections are still rejected without delay.
        .buffer_unordered(limits::PEER_CONNECTIONS + 1)
        .filter_map(std::future::ready)
}

/// Performs the TLS handshake, if any. Returns `None` if it fails.
async fn handshake(
    stream: socket::Stream,
    slot: OwnedSemaphorePermit,
    acceptor: Option<Arc<Acceptor>>,
) -> Option<io::Result<PeerStream>> {
    let remote = socket::remote(&stream);
    // Reads bypass a buffer that is smaller than they are.
    let buffer_bytes = if acceptor.is_some() { limits::PEER_READ_BYTES } else { 1 };
    let stream = BufReader::with_capacity(buffer_bytes, stream);
    let stream = match acceptor {
        None => ServerStream::Plain(stream),
        Some(acceptor) => acceptor.accept(stream, remote).await?,
    };
    Some(Ok(PeerStream {
        stream: Either::Left(stream),
        first_read_timeout: Some(Box::pin(sleep(limits::PEER_FIRST_BYTES_TIMEOUT))),
        counter: ReadCounter::default(),
        _slot: Some(slot),
    }))
}

/// A tunnel needs no slot, because each follower has at most one.
pub fn tunnelled(end: DuplexStream) -> io::Result<PeerStream> {
    let counter = ReadCounter::default();
    Ok(PeerStream { stream: Either::Right(end), first_read_timeout: None, counter, _slot: None })
}

/// A connection from a peer.
pub struct PeerStream {
    stream: Either<ServerStream<BufReader<socket::Stream>>, DuplexStream>,
    /// The timeout for the first read. After that, HTTP/2 keepalive takes over.
    first_read_timeout: Option<Pin<Box<Sleep>>>,
    counter: ReadCounter,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Connected for PeerStream {
    type ConnectInfo = ReadCounter;

    fn connect_info(&self) -> ReadCounter {
        self.counter.clone()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(first_read_timeout) = &mut self.first_read_timeout
            && first_read_timeout.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.counter.add(buffer.filled().len() - before);
            self.first_read_timeout = None;
        }
        read
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use instar_net::socket::Listening;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn excess_connection_is_closed_and_slots_are_reused() {
        let listener = Listening::tcp(([127, 0, 0, 1], 0).into(), false).expect("a port");
        let address = listener.address().expect("an address");
        let listener = Accepting::new(listener).expect("it can be registered");
        let connect =
            || async { TcpStream::connect(address).await.expect("the connection succeeds") };
        let mut accepted = accept(listener, None, Arc::new(Semaphore::new(1))).boxed();

        let _first = connect().await;
        let slot = accepted.next().await.expect("the stream is open").expect("a connection");
        let mut second = connect().await;
        tokio::select! {
            _ = accepted.next() => panic!("accepted a connection without a free slot"),
            read = second.read_u8() => assert!(read.is_err(), "the connection is closed"),
        }
        drop(slot);
        let _third = connect().await;
        accepted.next().await.expect("the stream is open").expect("a connection");
    }
}
