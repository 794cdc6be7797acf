//! The layout of HTTP/2's frames (RFC 9113, sections 4 and 6).

use bytes::{BufMut, Bytes};
use h2::Reason;

/// The first bytes that a client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const HEAD_BYTES: usize = 9;
/// The largest payload that every endpoint accepts.
pub(super) const PAYLOAD_BYTES: usize = 16 << 10;
pub(super) const STREAM_MASK: u32 = u32::MAX >> 1;

// Types.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const CONTINUATION: u8 = 9;

// Flags.
pub(super) const ACK: u8 = 0x1;
pub(super) const END_STREAM: u8 = 0x1;
pub(super) const END_HEADERS: u8 = 0x4;
pub(super) const PADDED: u8 = 0x8;
pub(super) const PRIORITY: u8 = 0x20;

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head {
    /// The length of the frame's payload.
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Head {
    /// Returns `None` if `bytes` ends before the header does.
    pub(super) fn parse(bytes: &[u8]) -> Option<Head> {
        let &[high, middle, low, kind, flags, ref stream @ ..] =
            bytes.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(Head { length, kind, flags, stream: u32::from_be_bytes(*stream) & STREAM_MASK })
    }

    pub(super) fn write(self, to: &mut impl BufMut) {
        to.put_uint(self.length as u64, 3);
        to.put_slice(&[self.kind, self.flags]);
        to.put_u32(self.stream);
    }

    pub(super) fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Where the error code ends in the payload. Zero if the frame has none.
    fn error_end(self) -> usize {
        match self.kind {
            RST_STREAM if self.length >= 4 => 4,
            GOAWAY if self.length >= 8 => 8,
            _ => 0,
        }
    }
}

/// A GOAWAY frame that promises that no stream above `last_stream` was processed.
pub(super) fn goaway(last_stream: u32, error: Reason, text: &str) -> Bytes {
    let mut frame = Vec::new();
    Head { length: 8 + text.len(), kind: GOAWAY, flags: 0, stream: 0 }.write(&mut frame);
    frame.put_u32(last_stream);
    frame.put_u32(error.into());
    frame.put_slice(text.as_bytes());
    frame.into()
}

/// Tracks the position in a sequence of frames.
#[derive(Debug, Default)]
pub(super) struct FrameScanner {
    /// The first bytes of the current frame, up to the end of its error code.
    start: [u8; HEAD_BYTES + 8],
    /// The number of those bytes seen so far.
    have: usize,
    /// Bytes until the next frame.
    skip: usize,
}

impl FrameScanner {
    pub(super) fn is_at_boundary(&self) -> bool {
        self.have == 0 && self.skip == 0
    }

    /// How many further bytes certainly belong to the current frame.
    pub(super) fn rest_of_frame(&self) -> usize {
        if self.have > 0 { 1 } else { self.skip }
    }

    /// Calls `frame` once for each frame, with the error code of an RST_STREAM or a GOAWAY.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut frame: impl FnMut(Head, Option<Reason>)) {
        while !bytes.is_empty() {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let taken = (self.start.len() - self.have).min(bytes.len());
            self.start[self.have..self.have + taken].copy_from_slice(&bytes[..taken]);
            let start = &self.start[..self.have + taken];
            let head = Head::parse(start).filter(|it| HEAD_BYTES + it.error_end() <= start.len());
            let Some(head) = head else {
                self.have += taken;
                return;
            };
            let end = HEAD_BYTES + head.error_end();
            let error = start[HEAD_BYTES..end].last_chunk().copied().map(u32::from_be_bytes);
            frame(head, error.map(Reason::from));
            bytes = &bytes[end - self.have..];
            self.have = 0;
            self.skip = head.length - head.error_end();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_and_error_codes_are_found_at_any_chunk_size() {
        let frames = [
            &b"\x00\x00\x02\x06\x00\x00\x00\x00\x00ab"[..],
            b"\x00\x00\x00\x01\x05\x00\x00\x00\x01",
            b"\x00\x00\x04\x03\x00\x80\x00\x00\x03\x00\x00\x00\x08",
            &goaway(STREAM_MASK, Reason::ENHANCE_YOUR_CALM, "why"),
        ]
        .concat();
        let expected = [
            (PING, 0, None),
            (HEADERS, 1, None),
            (RST_STREAM, 3, Some(Reason::CANCEL)),
            (GOAWAY, 0, Some(Reason::ENHANCE_YOUR_CALM)),
        ];
        for cut in 1..=frames.len() {
            let mut scanner = FrameScanner::default();
            let mut found = Vec::new();
            for chunk in frames.chunks(cut) {
                scanner.scan(chunk, |head, error| found.push((head.kind, head.stream, error)));
            }
            assert_eq!(found, expected, "{cut}");
            assert!(scanner.is_at_boundary());
        }
    }
}
