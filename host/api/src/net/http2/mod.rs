//! Inspects the frames of a client's HTTP/2 connection, for four things that h2 has no setting for.
//!
//! - h2 rejects some headers that etcd accepts, so `inbound` rewrites them before h2 reads them.
//! - h2 acknowledges pings without reporting them, so `pings` limits them here.
//! - h2 resets a malformed request without reporting it, so this reports the resets that h2 writes.
//! - h2 cannot tell a client that calls which it has read were not processed, so `go_away` does.
//!
//! Invariants: it depends only on the wire format (RFC 9113 and RFC 7541), not on h2's internals. A
//! connection that does not start with HTTP/2's preface passes unchanged.

mod frames;
mod go_away;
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
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf, Bytes};
use h2::Reason;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use self::frames::PREFACE;
use self::frames::{FrameScanner, Head, STREAM_MASK};
pub use self::go_away::GoAway;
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
    go_away: Arc<GoAway>,
    /// The unwritten part of a frame of our own. It goes between two frames of h2.
    own_frame: Bytes,
    /// Whether the client has broken the protocol, so that the connection must end.
    is_ending: bool,
}

/// What the frames in both directions have shown of the client.
struct Client {
    address: Option<SocketAddr>,
    pings: Option<Pings>,
    /// The streams that h2 is about to reset, each with the reason.
    faults: Vec<(u32, Fault)>,
    /// The last stream whose fault was reported before its reset, or 0.
    reported: u32,
}

impl Client {
    /// Returns whether the client has sent too many pings.
    fn note_received(&mut self, event: Event) -> bool {
        match event {
            Event::Ping => self.pings.as_mut().is_some_and(|pings| pings.count(Instant::now())),
            // h2 answers this with a status, and need not reset the stream.
            Event::Malformed { fault: fault @ Fault::TooLarge(_), stream } => {
                malformed::report(self.address, &fault);
                self.reported = stream;
                false
            }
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
            None if head.stream != 0 && head.stream == self.reported => {}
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
            client: Client { address, pings, faults: Vec::new(), reported: 0 },
            go_away: Arc::default(),
            own_frame: Bytes::new(),
            is_ending: false,
        }
    }

    pub(crate) fn go_away(&self) -> Arc<GoAway> {
        self.go_away.clone()
    }

    /// Returns how many of the first bytes h2 can read as they are.
    fn note_read(&mut self, bytes: &[u8]) -> usize {
        let mut has_too_many_pings = false;
        let notify = |event| has_too_many_pings |= self.client.note_received(event);
        let goaway = match self.inbound.filter(bytes, notify) {
            // gRPC clients look for this text, and then ping less often.
            Ok(_) if has_too_many_pings => {
                frames::goaway(STREAM_MASK, Reason::ENHANCE_YOUR_CALM, "too_many_pings")
            }
            Ok(unchanged) => return unchanged,
            Err(error) => {
                malformed::report(self.client.address, &error);
                frames::goaway(STREAM_MASK, error.code(), &error.to_string())
            }
        };
        self.own_frame = [&self.own_frame[..], &goaway].concat().into();
        self.is_ending = true;
        0
    }

    fn note_written(&mut self, bytes: &[u8]) {
        if !self.inbound.is_other_protocol() {
            self.outbound.scan(bytes, |head, error| self.client.note_sent(head, error));
        }
    }
}

impl<T: AsyncWrite + Unpin> Inspected<T> {
    /// Writes our own frame, unless one of h2's is partly written.
    fn poll_own_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.own_frame.is_empty() {
            self.own_frame = self.go_away.take_frame().unwrap_or_default();
        }
        while !self.own_frame.is_empty() && self.outbound.is_at_boundary() {
            match ready!(Pin::new(&mut self.inner).poll_write(cx, &self.own_frame))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.own_frame.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Writes h2's bytes, but stops where our own frame can follow.
    fn poll_write_until_own_frame(
        &mut self,
        cx: &mut Context<'_>,
        mut bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if !self.own_frame.is_empty() {
            bytes = &bytes[..bytes.len().min(self.outbound.rest_of_frame())];
        }
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, bytes))?;
        self.note_written(&bytes[..written]);
        Poll::Ready(Ok(written))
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
        while !this.is_ending {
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
        ready!(this.poll_own_frame(cx))?;
        Pin::new(&mut this.inner).poll_shutdown(cx)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Inspected<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_own_frame(cx))?;
        self.poll_write_until_own_frame(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_own_frame(cx))?;
        if !self.own_frame.is_empty() {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return self.poll_write_until_own_frame(cx, first.map_or(&[], |slice| slice));
        }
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
