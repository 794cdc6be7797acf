//! A connection of any kind.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use instar_env::simulator::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::Accepted;

/// A connection that is registered with a runtime.
#[derive(Debug)]
pub enum Stream {
    Tcp(TcpStream),
    Accepted(Accepted),
    Unix(UnixStream),
    Simulated(Box<dyn Connection>),
}

impl Stream {
    /// The socket, if this is a TCP connection.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Stream::Tcp(tcp) => Some(tcp),
            Stream::Accepted(accepted) => Some(accepted.tcp()),
            Stream::Unix(_) | Stream::Simulated(_) => None,
        }
    }
}

/// Evaluates an expression with whichever connection a stream holds.
macro_rules! with_inner {
    ($stream:expr, $inner:ident => $expression:expr) => {
        match $stream {
            Stream::Tcp($inner) => $expression,
            Stream::Accepted($inner) => $expression,
            Stream::Unix($inner) => $expression,
            Stream::Simulated($inner) => $expression,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        with_inner!(self, inner => inner.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_inner!(self.get_mut(), inner => Pin::new(inner).poll_shutdown(cx))
    }
}
