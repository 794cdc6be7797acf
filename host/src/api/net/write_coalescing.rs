//! Coalesces the writes of an HTTP/2 connection.
//!
//! h2 copies a small frame into its buffer, and writes a larger one to the socket at once. If the
//! socket supports vectored writes, the threshold is 256 bytes, so an event or value of that size
//! would cost its own system call. This wrapper reports no such support, which raises the threshold
//! to 1,024 bytes. h2 then writes a frame's header and payload separately, and the wrapper joins
//! them again.
//!
//! Without that, the benchmark `watch-latency` uses about 50 % more CPU per event.
//!
//! h2 also flushes after each such frame, and most clients limit frames to 16 KiB, so a list would
//! cost one system call per 16 KiB. The wrapper therefore skips the flush that directly follows a
//! payload, and collects consecutive frames. h2 flushes once more when it has nothing left to send.
//!
//! Invariants:
//! - A skipped flush wakes the task. h2 flushes whenever it is polled, so no byte stays behind.
//! - Any other flush, and a shutdown, completes only after all buffered bytes are written.
//! - An idle connection holds no large buffer.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use instar_config::limits;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that coalesces small writes.
pub(crate) struct CoalescingWriter<T> {
    inner: T,
    held: BytesMut,
    /// The writes since the last flush. The second one is the payload of a DATA frame.
    writes: usize,
    /// Whether `held` has grown to hold a payload.
    has_grown: bool,
}

impl<T> CoalescingWriter<T> {
    pub(crate) fn new(inner: T) -> CoalescingWriter<T> {
        CoalescingWriter { inner, held: BytesMut::new(), writes: 0, has_grown: false }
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
        if std::mem::take(&mut self.has_grown) {
            self.held = BytesMut::new();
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
        this.writes = this.writes.saturating_add(1);
        let total = this.held.len() + bytes.len();
        let may_hold = this.writes > 1 || bytes.len() <= limits::COALESCED_WRITE_BYTES;
        if may_hold && total <= limits::COALESCED_FRAMES_BYTES {
            // More frames are likely to follow one this large.
            if bytes.len() > limits::COALESCED_FRAMES_BYTES / 8 {
                this.held.reserve(limits::COALESCED_FRAMES_BYTES - this.held.len());
            }
            this.has_grown |= total > limits::COALESCED_WRITE_BYTES;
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
        if std::mem::take(&mut self.writes) > 1 && !self.held.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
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
        let mut bytes = vec![0; 2 * limits::COALESCED_FRAMES_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let _ = Pin::new(reader).poll_read(&mut cx, &mut buffer);
        buffer.filled().len()
    }

    #[tokio::test]
    async fn small_write_waits_for_a_flush_and_a_large_one_does_not() {
        let (near, mut far) = duplex(4096);
        let mut near = CoalescingWriter::new(near);
        near.write_all(b"head").await.expect("a write");
        assert_eq!(arrived(&mut far), 0);
        near.flush().await.expect("a flush");
        assert_eq!(arrived(&mut far), 4);
        near.write_all(&[7; 2_000]).await.expect("a large write");
        assert_eq!(arrived(&mut far), 2_000);
    }

    #[tokio::test]
    async fn consecutive_frames_share_a_write() {
        const FRAME_BYTES: usize = 9 + (16 << 10);
        let (near, mut far) = duplex(1 << 20);
        let mut near = CoalescingWriter::new(near);
        let mut written = Vec::new();
        for _ in 0..6 {
            near.write_all(&[0; 9]).await.expect("a header");
            near.write_all(&[7; 16 << 10]).await.expect("a payload");
            near.flush().await.expect("a flush");
            written.push(arrived(&mut far));
        }
        assert_eq!(written, [0, 0, 0, 4 * FRAME_BYTES, 0, 0]);
        near.flush().await.expect("the last flush");
        assert_eq!(arrived(&mut far), 2 * FRAME_BYTES);
        assert_eq!(near.held.capacity(), 0);
    }

    #[tokio::test]
    async fn partial_writes_preserve_order() {
        let sizes = [9, 1_500, 3, 9, limits::COALESCED_WRITE_BYTES, 1, 5_000, 70_000, 12];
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
