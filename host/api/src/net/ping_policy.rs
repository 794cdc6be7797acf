//! Limits how often a client may ping, like grpc-go's keepalive enforcement
//! (internal/transport/http2_server.go).
//!
//! h2 acknowledges pings without reporting them, so this wraps the connection and reads the 9-byte
//! frame headers as they pass. A client that pings too often gets GOAWAY with the debug data that
//! gRPC clients look for, and is then disconnected.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits;

const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const ACK: u8 = 1;
/// GOAWAY: 22 bytes, type 7, stream 0; maximum last stream ID; ENHANCE_YOUR_CALM.
const TOO_MANY_PINGS: &[u8] =
    b"\x00\x00\x16\x07\x00\x00\x00\x00\x00\x7f\xff\xff\xff\x00\x00\x00\x0btoo_many_pings";

/// Tracks the position in a sequence of frames.
#[derive(Debug)]
struct FrameScanner {
    head: [u8; HEAD_BYTES],
    /// The number of header bytes seen so far.
    have: usize,
    /// Bytes until the next header.
    skip: usize,
}

impl FrameScanner {
    fn after(skip: usize) -> FrameScanner {
        FrameScanner { head: [0; HEAD_BYTES], have: 0, skip }
    }

    fn is_at_boundary(&self) -> bool {
        self.have == 0 && self.skip == 0
    }

    /// Calls `frame` with the type and flags of each frame whose header completes in `bytes`.
    fn scan(&mut self, mut bytes: &[u8], mut frame: impl FnMut(u8, u8)) {
        while !bytes.is_empty() {
            if self.skip > 0 {
                let skipped = self.skip.min(bytes.len());
                self.skip -= skipped;
                bytes = &bytes[skipped..];
                continue;
            }
            let taken = (HEAD_BYTES - self.have).min(bytes.len());
            self.head[self.have..self.have + taken].copy_from_slice(&bytes[..taken]);
            self.have += taken;
            bytes = &bytes[taken..];
            if self.have == HEAD_BYTES {
                self.have = 0;
                let [high, middle, low, kind, flags, ..] = self.head;
                self.skip = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
                frame(kind, flags);
            }
        }
    }
}

/// The ping history of a connection, as grpc-go keeps it.
#[derive(Debug)]
struct Pings {
    min_time: Duration,
    /// Calls in flight.
    calls: Arc<AtomicUsize>,
    last: Option<Instant>,
    strikes: u32,
    /// The server has sent data or headers since the last ping, so the next ping is not a strike.
    sent_since_ping: bool,
}

impl Pings {
    /// Counts a ping. Returns whether the client has exceeded the limit.
    fn count(&mut self, now: Instant) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.sent_since_ping) {
            self.strikes = 0;
            return false;
        }
        let is_idle = self.calls.load(Ordering::Relaxed) == 0;
        let min_interval = if is_idle { limits::IDLE_PING_INTERVAL } else { self.min_time };
        if last.is_some_and(|last| last + min_interval > now) {
            self.strikes += 1;
        }
        self.strikes > limits::PING_STRIKES
    }
}

/// A server-side connection that enforces the ping limit.
#[derive(Debug)]
pub(crate) struct PingPolicy<T> {
    inner: T,
    reading: FrameScanner,
    writing: FrameScanner,
    pings: Pings,
    /// The unwritten part of the GOAWAY frame.
    goaway: Option<&'static [u8]>,
}

impl<T> PingPolicy<T> {
    /// Wraps a connection before its first byte. The client's first `preface_bytes` are not a
    /// frame. `calls` counts the calls in flight.
    pub(crate) fn new(
        inner: T,
        preface_bytes: usize,
        min_time: Duration,
        calls: Arc<AtomicUsize>,
    ) -> PingPolicy<T> {
        let pings = Pings { min_time, calls, last: None, strikes: 0, sent_since_ping: false };
        let reading = FrameScanner::after(preface_bytes);
        let writing = FrameScanner::after(0);
        PingPolicy { inner, reading, writing, pings, goaway: None }
    }

    fn wrote(&mut self, bytes: &[u8]) {
        let sent_since_ping = &mut self.pings.sent_since_ping;
        self.writing.scan(bytes, |kind, _| *sent_since_ping |= matches!(kind, DATA | HEADERS));
    }
}

impl<T: AsyncWrite + Unpin> PingPolicy<T> {
    /// Sends GOAWAY and shuts down. If an outgoing frame is partly written, it only shuts down.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.goaway.filter(|rest| !rest.is_empty()) {
            if !self.writing.is_at_boundary() {
                break;
            }
            let written = std::task::ready!(Pin::new(&mut self.inner).poll_write(cx, rest))?;
            if written == 0 {
                break;
            }
            self.goaway = Some(&rest[written..]);
        }
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for PingPolicy<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.goaway.is_none() {
            let before = buffer.filled().len();
            std::task::ready!(Pin::new(&mut this.inner).poll_read(cx, buffer))?;
            let pings = &mut this.pings;
            let mut too_many = false;
            this.reading.scan(&buffer.filled()[before..], |kind, flags| {
                if kind == PING && flags & ACK == 0 {
                    too_many |= pings.count(Instant::now());
                }
            });
            if !too_many {
                return Poll::Ready(Ok(()));
            }
            buffer.set_filled(before);
            this.goaway = Some(TOO_MANY_PINGS);
        }
        // Report EOF once GOAWAY is sent.
        this.poll_end(cx)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PingPolicy<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.inner).poll_write(cx, bytes))?;
        self.wrote(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, slices))?;
        let mut rest = written;
        for slice in slices {
            let part = rest.min(slice.len());
            self.wrote(&slice[..part]);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_at_any_chunk_size() {
        let frames =
            b"PRI\x00\x00\x02\x06\x00\x00\x00\x00\x00ab\x00\x00\x00\x01\x05\x00\x00\x00\x01";
        for cut in 1..frames.len() {
            let mut scanner = FrameScanner::after(3);
            let mut found = Vec::new();
            for chunk in frames.chunks(cut) {
                scanner.scan(chunk, |kind, flags| found.push((kind, flags)));
            }
            assert_eq!(found, [(PING, 0), (HEADERS, 5)], "{cut}");
            assert!(scanner.is_at_boundary());
        }
    }

    #[test]
    fn strikes_match_grpc_go() {
        let calls = Arc::new(AtomicUsize::new(1));
        let min_time = Duration::from_secs(5);
        let mut pings = Pings { min_time, calls, last: None, strikes: 0, sent_since_ping: false };
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // Allowed: at the minimum interval, and at any time after a response.
        assert!(!pings.count(at(0)) && !pings.count(at(5)) && !pings.count(at(10)));
        for _ in 0..10 {
            pings.sent_since_ping = true;
            assert!(!pings.count(at(10)));
        }
        // The third early ping exceeds the limit.
        assert!(!pings.count(at(11)) && !pings.count(at(12)) && pings.count(at(13)));
        // Without a call in flight, the minimum interval is much longer.
        pings.sent_since_ping = true;
        pings.calls.store(0, Ordering::Relaxed);
        assert!(!pings.count(at(20)) && !pings.count(at(30)) && !pings.count(at(40)));
        assert!(pings.count(at(50)));
    }

    #[test]
    fn goaway_is_one_frame() {
        let mut scanner = FrameScanner::after(0);
        let mut found = Vec::new();
        scanner.scan(TOO_MANY_PINGS, |kind, flags| found.push((kind, flags)));
        assert_eq!(found, [(7, 0)]);
        assert!(scanner.is_at_boundary());
    }
}
