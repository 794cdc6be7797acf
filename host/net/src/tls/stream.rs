//! An accepted connection, with or without TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use super::revocation::Revocation;

#[derive(Debug)]
pub enum ServerStream<S> {
    Plain(S),
    /// Boxed, so that plaintext connections stay small.
    Secured(Box<Secured<S>>),
}

#[derive(Debug)]
pub struct Secured<S> {
    pub(super) tls: TlsStream<S>,
    pub(super) revocation: Revocation,
}

impl<S: Unpin> Secured<S> {
    fn unless_revoked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TlsStream<S>>> {
        self.revocation.check(cx).map(|()| Pin::new(&mut self.tls))
    }
}

impl<S> ServerStream<S> {
    pub fn is_secured(&self) -> bool {
        matches!(self, ServerStream::Secured(_))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ServerStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ServerStream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            ServerStream::Secured(stream) => stream.unless_revoked(cx)?.poll_read(cx, buffer),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ServerStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            ServerStream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            ServerStream::Secured(stream) => stream.unless_revoked(cx)?.poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            ServerStream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            ServerStream::Secured(stream) => {
                stream.unless_revoked(cx)?.poll_write_vectored(cx, slices)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            ServerStream::Plain(stream) => stream.is_write_vectored(),
            ServerStream::Secured(stream) => stream.tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ServerStream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            ServerStream::Secured(stream) => stream.unless_revoked(cx)?.poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ServerStream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            ServerStream::Secured(stream) => Pin::new(&mut stream.tls).poll_shutdown(cx),
        }
    }
}
