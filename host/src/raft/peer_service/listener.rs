//! The connections that peers make, of which there may be so many at once: whoever finds the port may make some.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use instar_config::limits;
use instar_net::tls::{Acceptor, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::{Connected, TcpIncoming};

/// Accepts connections, each as long as there is a slot for it; others are closed at once. Handshakes go on beside each
/// other, and nobody waits for one that takes long.
pub fn accept(
    listener: TcpListener,
    acceptor: Option<Arc<Acceptor>>,
    slots: Arc<Semaphore>,
) -> impl Stream<Item = io::Result<PeerStream>> + Send {
    // One whose other end is gone must not keep its slot.
    let incoming = TcpIncoming::from(listener)
        .with_nodelay(Some(true))
        .with_keepalive(Some(limits::TCP_KEEPALIVE))
        .with_keepalive_interval(Some(limits::TCP_KEEPALIVE));
    let accepted = incoming.filter_map(move |accepted| {
        let slot = slots.clone().try_acquire_owned();
        async move {
            match (accepted, slot) {
                (Ok(stream), Ok(slot)) => Some((stream, slot)),
                (Ok(_), Err(_)) => {
                    let limit = limits::PEER_CONNECTIONS;
                    tracing::warn!(limit, "too many connections of peers, one was refused");
                    None
                }
                (Err(error), _) => {
                    tracing::warn!(%error, "accepting a peer failed, and is tried again");
                    tokio::time::sleep(limits::ACCEPT_PAUSE).await;
                    None
                }
            }
        }
    });
    accepted
        .map(move |(stream, slot)| begin(stream, slot, acceptor.clone()))
        // One more than there are slots: whoever is to be refused need not wait for it.
        .buffer_unordered(limits::PEER_CONNECTIONS + 1)
        .filter_map(std::future::ready)
}

/// None if the peer could not be taken for one.
async fn begin(
    stream: TcpStream,
    slot: OwnedSemaphorePermit,
    acceptor: Option<Arc<Acceptor>>,
) -> Option<io::Result<PeerStream>> {
    let remote = stream.peer_addr().ok();
    let stream = match acceptor {
        None => ServerStream::Plain(stream),
        Some(acceptor) => acceptor.accept(stream, remote).await?,
    };
    let silence = Some(Box::pin(sleep(limits::PEER_SILENCE)));
    Some(Ok(PeerStream { stream, silence, _slot: slot }))
}

/// A connection, and its slot.
pub struct PeerStream {
    stream: ServerStream<TcpStream>,
    /// The end of one that has said nothing yet: later there is HTTP/2's own keep-alive.
    silence: Option<Pin<Box<Sleep>>>,
    _slot: OwnedSemaphorePermit,
}

impl Connected for PeerStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(silence) = &mut self.silence
            && silence.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_ready() {
            self.silence = None;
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
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn one_too_many_is_closed_and_a_slot_comes_back() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let connect = || async { TcpStream::connect(address).await.expect("it is listened") };
        let mut accepted = accept(listener, None, Arc::new(Semaphore::new(1))).boxed();

        let _first = connect().await;
        let slot = accepted.next().await.expect("it goes on").expect("a connection");
        let mut second = connect().await;
        tokio::select! {
            _ = accepted.next() => panic!("there was no slot"),
            read = second.read_u8() => assert!(read.is_err(), "it is closed"),
        }
        drop(slot);
        let _third = connect().await;
        accepted.next().await.expect("it goes on").expect("a connection");
    }
}
