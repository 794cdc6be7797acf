//! Encrypts and sends large writes on another thread, so that the Raft thread does not limit the rate of
//! a busy leader. Small writes stay on the caller's thread, where they cost no wake-up.
//!
//! Invariants:
//! - Bytes are sent in order: nothing is written while an earlier write is unfinished.
//! - The other thread never waits for the socket, so a peer that does not read cannot block reads.
//! - The same task must both read and write the stream, as the task of an HTTP/2 connection does.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use instar_env::thread::spawn_blocking;
use instar_env::{RarePath, tunable};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;

use crate::limits;

pub(super) enum Offloaded<S> {
    Local(Box<Writer<S>>),
    Busy(JoinHandle<io::Result<Box<Writer<S>>>>),
    Failed,
}

pub(super) struct Writer<S> {
    stream: S,
    /// What was accepted, and the stream has not taken yet.
    unsent: Bytes,
}

impl<S: AsyncWrite + Unpin> Writer<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent if sent == self.unsent.len() => self.unsent = Bytes::new(),
                sent => self.unsent.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin + Send + 'static> Offloaded<S> {
    pub(super) fn new(stream: S) -> Self {
        Self::Local(Box::new(Writer { stream, unsent: Bytes::new() }))
    }

    /// Waits until the other thread has returned the stream.
    fn poll_writer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<&mut Writer<S>>> {
        if let Self::Busy(task) = self {
            let returned = ready!(Pin::new(task).poll(cx));
            *self = Self::Failed;
            *self = Self::Local(returned??);
            // The task may have found the other direction pending, without a waker on the socket.
            cx.waker().wake_by_ref();
        }
        match self {
            Self::Local(writer) => Poll::Ready(Ok(writer)),
            Self::Busy(_) | Self::Failed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    /// Waits until the stream has taken all earlier writes.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut S>>> {
        let writer = ready!(self.poll_writer(cx))?;
        ready!(writer.poll_send(cx))?;
        Poll::Ready(Ok(Pin::new(&mut writer.stream)))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AsyncRead for Offloaded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut ready!(self.poll_writer(cx))?.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin + Send + 'static> AsyncWrite for Offloaded<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = ready!(self.poll_stream(cx))?;
        let length = slices.iter().map(|slice| slice.len()).sum();
        if length < tunable!(limits::PEER_OFFLOAD_BYTES) {
            return stream.poll_write_vectored(cx, slices);
        }
        RarePath::PeerWriteOffloaded.reached();
        let Self::Local(mut writer) = std::mem::replace(&mut *self, Self::Failed) else {
            unreachable!("the stream was returned");
        };
        writer.unsent = Vec::from_iter(slices.iter().map(|slice| &slice[..])).concat().into();
        *self = Self::Busy(spawn_blocking(move || {
            // If the socket is full, the caller sends the rest.
            match writer.poll_send(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(Err(error)) => Err(error),
                Poll::Ready(Ok(())) | Poll::Pending => Ok(writer),
            }
        }));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const LARGE: usize = limits::PEER_OFFLOAD_BYTES;

    #[tokio::test]
    async fn small_and_large_writes_arrive_in_order() {
        for socket_bytes in [100, LARGE, 100 * LARGE] {
            let (near, mut far) = duplex(socket_bytes);
            let lengths = [1, LARGE, 7, 3 * LARGE, LARGE, LARGE - 1, 2 * LARGE];
            let parts = Vec::from_iter((0..).zip(lengths).map(|(byte, length)| vec![byte; length]));
            let send = async {
                let mut near = Offloaded::new(near);
                for part in &parts {
                    near.write_all(part).await?;
                }
                near.shutdown().await
            };
            let mut received = Vec::new();
            tokio::try_join!(send, far.read_to_end(&mut received)).unwrap();
            assert!(received == parts.concat(), "with a buffer of {socket_bytes} bytes");
        }
    }

    #[tokio::test]
    async fn full_socket_does_not_block_reads() {
        let (near, mut far) = duplex(100);
        let mut near = Offloaded::new(near);
        near.write_all(&[0; LARGE]).await.unwrap();
        far.write_u8(7).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn failure_on_the_other_thread_fails_every_later_call() {
        let (near, _) = duplex(100);
        let mut near = Offloaded::new(near);
        near.write_all(&[0; LARGE]).await.unwrap();
        near.flush().await.expect_err("the peer has closed the connection");
        near.write_u8(1).await.expect_err("bytes before it were lost");
    }
}
