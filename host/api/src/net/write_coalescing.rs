//! Coalesces a connection's small writes until the next large write or flush.
//!
//! h2 copies a small frame into its buffer, and writes a larger one to the socket at once. If the
//! socket supports vectored writes, the threshold is 256 bytes, so an event or value of that size
//! would cost its own system call. This wrapper reports no such support, which raises the threshold
//! to 1,024 bytes. h2 then writes a frame's header and payload separately, and the wrapper joins
//! them again.
//!
//! A flush or shutdown completes only after all buffered bytes are written.
//!
//! Without it, the benchmark `watch-latency` uses about 50 % more CPU per event.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits;

/// A connection that coalesces small writes.
pub(crate) struct CoalescingWriter<T> {
    inner: T,
    held: BytesMut,
}

impl<T> CoalescingWriter<T> {
    pub(crate) fn new(inner: T) -> CoalescingWriter<T> {
        CoalescingWriter { inner, held: BytesMut::new() }
    }
}

impl<T: AsyncWrite + Unpin> CoalescingWriter<T> {
    fn poll_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            let written = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.held))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.held.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CoalescingWriter<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for CoalescingWriter<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if this.held.len() + bytes.len() <= limits::COALESCED_WRITE_BYTES {
            this.held.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        while !this.held.is_empty() {
            let both = [io::IoSlice::new(&this.held), io::IoSlice::new(bytes)];
            let written = ready!(Pin::new(&mut this.inner).poll_write_vectored(cx, &both))?;
            if written == 0 {
                return Poll::Ready(Ok(0));
            }
            let of_held = written.min(this.held.len());
            this.held.advance(of_held);
            if written > of_held {
                return Poll::Ready(Ok(written - of_held));
            }
        }
        Pin::new(&mut this.inner).poll_write(cx, bytes)
    }

    /// Raises h2's copy threshold; see the module documentation.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_held(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// The number of bytes that are readable now.
    fn arrived(reader: &mut (impl AsyncRead + Unpin)) -> usize {
        let mut bytes = [0; 4096];
        let mut buffer = ReadBuf::new(&mut bytes);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let _ = Pin::new(reader).poll_read(&mut cx, &mut buffer);
        buffer.filled().len()
    }

    #[tokio::test]
    async fn small_writes_wait_for_a_flush_or_a_large_one() {
        let (near, mut far) = duplex(4096);
        let mut near = CoalescingWriter::new(near);
        near.write_all(b"head").await.expect("a write");
        assert_eq!(arrived(&mut far), 0);
        near.flush().await.expect("a flush");
        assert_eq!(arrived(&mut far), 4);
        near.write_all(b"head").await.expect("a write");
        near.write_all(&[7; limits::COALESCED_WRITE_BYTES]).await.expect("a large write");
        assert_eq!(arrived(&mut far), 4 + limits::COALESCED_WRITE_BYTES);
    }

    #[tokio::test]
    async fn partial_writes_preserve_order() {
        let sizes = [9, 1_500, 3, 9, limits::COALESCED_WRITE_BYTES, 1, 5_000, 12];
        let all: Vec<u8> = (0..sizes.iter().sum()).map(|at: usize| at as u8).collect();
        for room in [1, 7, 1_000] {
            let (near, mut far) = duplex(room);
            let sent = all.clone();
            let writing = tokio::spawn(async move {
                let mut near = CoalescingWriter::new(near);
                let mut rest = &sent[..];
                for size in sizes {
                    let (now, later) = rest.split_at(size);
                    near.write_all(now).await.expect("a write");
                    rest = later;
                }
                // Shutdown sends the buffered bytes without a flush.
                near.shutdown().await.expect("a shutdown");
            });
            let mut read = Vec::new();
            far.read_to_end(&mut read).await.expect("all of it");
            writing.await.expect("the writer");
            assert!(read == all, "room for {room}");
        }
    }
}
