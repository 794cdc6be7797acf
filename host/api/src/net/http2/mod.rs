//! Inspects the frames of a client's HTTP/2 connection, for three things that h2 has no setting for.
//!
//! - h2 rejects some headers that etcd accepts, so `inbound` rewrites them before h2 reads them.
//! - h2 acknowledges pings without reporting them, so `pings` limits them here.
//! - h2 resets a malformed request without reporting it, so this reports the resets that h2 writes.
//!
//! Invariants: it depends only on the wire format (RFC 9113 and RFC 7541), not on h2's internals. A
//! connection that does not start with HTTP/2's preface passes unchanged.

mod frames;
mod headers;
mod hpack;
mod huffman;
mod inbound;
mod pings;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf, Bytes};
use h2::Reason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use self::frames::PREFACE;
use self::frames::{FrameScanner, Head};
use self::headers::Fault;
use self::inbound::{Event, Inbound};
pub use self::pings::Pings;
use super::malformed;
use crate::limits;

/// The error codes with which h2 blames the client for what it has sent.
const CLIENT_ERRORS: [Reason; 5] = [
    Reason::PROTOCOL_ERROR,
    Reason::FLOW_CONTROL_ERROR,
    Reason::FRAME_SIZE_ERROR,
    Reason::COMPRESSION_ERROR,
    Reason::ENHANCE_YOUR_CALM,
];

/// The server's side of a client connection.
pub struct Inspected<T> {
    inner: T,
    inbound: Inbound,
    outbound: FrameScanner,
    client: Client,
    /// Once the connection must end: the unwritten part of its GOAWAY frame.
    goaway: Option<Bytes>,
}

/// What the frames in both directions have shown of the client.
struct Client {
    address: Option<SocketAddr>,
    pings: Option<Pings>,
    /// The streams that h2 is about to reset, each with the reason.
    faults: Vec<(u32, Fault)>,
}

impl Client {
    /// Returns whether the client has sent too many pings.
    fn note_received(&mut self, event: Event) -> bool {
        match event {
            Event::Ping => self.pings.as_mut().is_some_and(|pings| pings.count(Instant::now())),
            Event::Malformed { stream, fault } => {
                if self.faults.len() < limits::EXPLAINED_RESETS {
                    self.faults.push((stream, fault));
                }
                false
            }
        }
    }

    fn note_sent(&mut self, head: Head, error: Option<Reason>) {
        if let Some(pings) = &mut self.pings
            && matches!(head.kind, frames::DATA | frames::HEADERS | frames::RST_STREAM)
        {
            pings.note_response();
        }
        let Some(error) = error.filter(|it| CLIENT_ERRORS.contains(it)) else { return };
        match self.faults.iter().find(|(stream, _)| *stream == head.stream) {
            Some((_, fault)) => malformed::report(self.address, fault),
            None => malformed::report(self.address, &format_args!("HTTP/2 {error:?}: {error}")),
        }
        self.faults.retain(|(stream, _)| *stream > head.stream);
    }
}

impl<T> Inspected<T> {
    /// Wraps a connection before its first byte. Without `pings`, the client may ping at any rate.
    pub fn new(inner: T, address: Option<SocketAddr>, pings: Option<Pings>) -> Inspected<T> {
        Inspected {
            inner,
            inbound: Inbound::default(),
            outbound: FrameScanner::default(),
            client: Client { address, pings, faults: Vec::new() },
            goaway: None,
        }
    }

    /// Returns how many of the first bytes h2 can read as they are.
    fn note_read(&mut self, bytes: &[u8]) -> usize {
        let mut has_too_many_pings = false;
        let notify = |event| has_too_many_pings |= self.client.note_received(event);
        let goaway = match self.inbound.filter(bytes, notify) {
            // gRPC clients look for this text, and then ping less often.
            Ok(_) if has_too_many_pings => {
                frames::goaway(Reason::ENHANCE_YOUR_CALM, "too_many_pings")
            }
            Ok(unchanged) => return unchanged,
            Err(error) => {
                malformed::report(self.client.address, &error);
                frames::goaway(error.code(), &error.to_string())
            }
        };
        self.goaway = Some(goaway);
        0
    }

    fn note_written(&mut self, bytes: &[u8]) {
        if !self.inbound.is_other_protocol() {
            self.outbound.scan(bytes, |head, error| self.client.note_sent(head, error));
        }
    }
}

impl<T: AsyncWrite + Unpin> Inspected<T> {
    /// Sends GOAWAY and shuts down. If an outgoing frame is partly written, it only shuts down.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = &mut self.goaway
            && !rest.is_empty()
            && self.outbound.is_at_boundary()
        {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, rest))? {
                0 => break,
                written => rest.advance(written),
            }
        }
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for Inspected<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let before = buffer.filled().len();
        while this.goaway.is_none() {
            if this.inbound.take_output(buffer) {
                return Poll::Ready(Ok(()));
            }
            ready!(Pin::new(&mut this.inner).poll_read(cx, buffer))?;
            let is_end = buffer.filled().len() == before;
            let unchanged = this.note_read(&buffer.filled()[before..]);
            buffer.set_filled(before + unchanged);
            if is_end || unchanged > 0 {
                return Poll::Ready(Ok(()));
            }
        }
        // Report EOF once GOAWAY is sent.
        this.poll_end(cx)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Inspected<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, bytes))?;
        self.note_written(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, slices))?;
        let mut rest = written;
        for slice in slices {
            let part = rest.min(slice.len());
            self.note_written(&slice[..part]);
            rest -= part;
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
