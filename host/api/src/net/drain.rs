//! Closes an HTTP/2 connection at shutdown, without losing responses and without waiting for idle clients.
//!
//! - If a socket is closed while the client still sends, even just a window update, the kernel
//!   resets it and discards the responses that it has not delivered. So after its last write, the
//!   connection reads until the client closes its side.
//! - A client that ignores GOAWAY must not delay the shutdown. So the connection fails once it has
//!   had no call and no traffic for `limits::STOP_IDLE`.
//! - A client that is still receiving a response, from a proxy's buffer for example, may be silent for longer than
//!   that. So the connection counts as idle only after a slow client has had time to read what was written.
//!
//! Before `Shutdown::begin`, the wrapper changes nothing.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::limits;

/// The size of the reads whose bytes are discarded.
const DISCARDED_BYTES: usize = 1 << 10;

/// Tells a [`Draining`] connection that the server is stopping.
#[derive(Clone, Default)]
pub(crate) struct Shutdown(Arc<AtomicBool>);

impl Shutdown {
    /// Takes effect when the connection is polled next.
    pub(crate) fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) struct Draining<T> {
    inner: T,
    shutdown: Shutdown,
    /// Calls in flight.
    calls: Arc<AtomicUsize>,
    /// The next check for idleness. Two checks in a row must find the connection idle, because a
    /// call ends just before its response is written.
    next_check: Option<Pin<Box<Sleep>>>,
    /// Whether the last check found it idle, and it has had no traffic since.
    is_idle: bool,
    is_write_blocked: bool,
    is_write_closed: bool,
    /// When a client that reads at `limits::STOP_READ_RATE` has all that was written.
    read_by: Instant,
}

impl<T> Draining<T> {
    pub(crate) fn new(inner: T, shutdown: Shutdown, calls: Arc<AtomicUsize>) -> Draining<T> {
        Draining {
            inner,
            shutdown,
            calls,
            next_check: None,
            is_idle: false,
            is_write_blocked: false,
            is_write_closed: false,
            read_by: Instant::now(),
        }
    }

    /// Ready once the connection has been idle for long enough.
    fn poll_idle(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let next = || Box::pin(sleep(limits::STOP_IDLE / 2));
            ready!(self.next_check.get_or_insert_with(next).as_mut().poll(cx));
            self.next_check = None;
            let is_idle = self.calls.load(Ordering::Relaxed) == 0
                && !self.is_write_blocked
                && self.read_by <= Instant::now();
            if std::mem::replace(&mut self.is_idle, is_idle) && is_idle {
                return Poll::Ready(());
            }
        }
    }

    fn note_bytes(&mut self, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = polled {
            let now = Instant::now();
            let reading = Duration::from_micros(bytes as u64 * 1_000_000 / limits::STOP_READ_RATE);
            self.read_by = (self.read_by.max(now) + reading).min(now + limits::STOP_READ);
        }
        self.note_write(polled)
    }

    fn note_write<R>(&mut self, polled: Poll<R>) -> Poll<R> {
        self.is_idle = false;
        self.is_write_blocked = polled.is_pending();
        polled
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Draining<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.inner).poll_read(cx, buffer) {
            Poll::Ready(read) => {
                self.is_idle = false;
                Poll::Ready(read)
            }
            Poll::Pending if self.shutdown.has_begun() => {
                self.poll_idle(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Draining<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, bytes);
        self.note_bytes(polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        self.note_bytes(polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        // h2 flushes on every poll, so a flush that has nothing to do is not traffic.
        self.is_write_blocked = polled.is_pending();
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_write_closed {
            let polled = Pin::new(&mut self.inner).poll_shutdown(cx);
            ready!(self.note_write(polled))?;
            self.is_write_closed = true;
        }
        while self.shutdown.has_begun() {
            let mut discarded = [0; DISCARDED_BYTES];
            let mut buffer = ReadBuf::new(&mut discarded);
            ready!(self.as_mut().poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    fn connection() -> (Draining<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(4);
        (Draining::new(near, Shutdown::default(), Arc::default()), far)
    }

    /// The clock is paused, so the wait ends only if no task can run.
    async fn is_pending(future: impl Future) -> bool {
        timeout(limits::STOP_IDLE * 10, future).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_idle_connection_of_a_stopping_server_fails() {
        let (mut server, mut client) = connection();
        assert!(is_pending(server.read_u8()).await, "the server is not stopping");
        server.shutdown.begin();
        server.calls.store(1, Ordering::Relaxed);
        assert!(is_pending(server.read_u8()).await, "a call is in flight");
        server.calls.store(0, Ordering::Relaxed);
        assert!(is_pending(server.write_all(b"response")).await);
        assert!(is_pending(server.read_u8()).await, "a response is not sent yet");
        client.read_u32().await.unwrap();
        server.write_all(b"onse").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_has_time_to_read_a_large_response() {
        let bytes = 4 * limits::STOP_READ_RATE as usize;
        let (near, _far) = duplex(bytes);
        let mut server = Draining::new(near, Shutdown::default(), Arc::default());
        server.write_all(&vec![0; bytes]).await.unwrap();
        server.shutdown.begin();
        assert!(is_pending(server.read_u8()).await);
        assert_eq!(server.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_server_reads_until_the_client_closes() {
        let (mut server, mut client) = connection();
        server.shutdown.begin();
        let closing = async move {
            for _ in 0..20 {
                sleep(limits::STOP_IDLE / 4).await;
                client.write_all(b"window update").await.expect("the server still reads");
            }
        };
        let closed = async move { AsyncWriteExt::shutdown(&mut server).await };
        tokio::join!(closed, closing).0.unwrap();
    }
}
