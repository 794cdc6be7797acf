//! Finds the header blocks among the bytes from a client, and replaces those that `headers` changes.
//!
//! Invariants:
//! - Until a block is replaced, h2 reads the client's bytes from the buffer that received them. Only
//!   a frame header or a header block that is cut by the end of a read is copied.
//! - After that, h2's HPACK table differs from the client's. So every later block is replaced too, by
//!   one that uses no table.
//! - The output does not depend on how the bytes are divided among reads.

use std::borrow::Cow;

use bytes::{Buf, BytesMut};
use tokio::io::ReadBuf;

use super::frames::{
    ACK, CONTINUATION, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, Head, PADDED, PAYLOAD_BYTES,
    PING, PREFACE, PRIORITY, STREAM_MASK,
};
use super::headers::{self, Fault};
use super::hpack::{BlockError, Decoder};
use crate::limits;

pub(super) enum Event {
    Ping,
    Malformed { stream: u32, fault: Fault },
}

#[derive(Default)]
enum Position {
    #[default]
    Preface,
    /// `unread` bytes of the current frame are still to come.
    Frames {
        unread: usize,
    },
    OtherProtocol,
}

/// What becomes of the next bytes.
enum Step {
    Pass(usize),
    /// Their replacement is in the output.
    Replaced(usize),
    /// That depends on bytes that have not arrived.
    Wait,
}

#[derive(Default)]
pub(super) struct Inbound {
    position: Position,
    decoder: Decoder,
    has_replaced: bool,
    /// The start of a frame header or of a header block. At most `limits::HEADER_BLOCK_BYTES`.
    held: Vec<u8>,
    /// What h2 must read before any further bytes from the client.
    output: BytesMut,
}

impl Inbound {
    pub(super) fn is_other_protocol(&self) -> bool {
        matches!(self.position, Position::OtherProtocol)
    }

    /// Returns how many of the first bytes h2 can read as they are. What it must read after them
    /// comes from `take_output`, which must have nothing left at the next call.
    pub(super) fn filter(
        &mut self,
        received: &[u8],
        mut notify: impl FnMut(Event),
    ) -> Result<usize, BlockError> {
        debug_assert!(self.output.is_empty());
        let is_in_place = self.held.is_empty();
        let joined = if is_in_place { Vec::new() } else { [&self.held, received].concat() };
        let mut rest = if is_in_place { received } else { &joined };
        let mut unchanged = 0;
        while !rest.is_empty() {
            match self.step(rest, &mut notify)? {
                Step::Pass(bytes) if is_in_place && self.output.is_empty() => {
                    unchanged += bytes;
                    rest.advance(bytes);
                }
                Step::Pass(bytes) => {
                    self.output.extend_from_slice(&rest[..bytes]);
                    rest.advance(bytes);
                }
                Step::Replaced(bytes) => rest.advance(bytes),
                Step::Wait => break,
            }
        }
        self.held = rest.to_vec();
        Ok(unchanged)
    }

    /// Moves output to `buffer`. Returns false if there is none.
    pub(super) fn take_output(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        if self.output.is_empty() {
            return false;
        }
        let bytes = self.output.len().min(buffer.remaining());
        buffer.put_slice(&self.output[..bytes]);
        self.output.advance(bytes);
        if self.output.is_empty() {
            // An idle connection keeps no buffer.
            self.output = BytesMut::new();
        }
        true
    }

    fn step(&mut self, bytes: &[u8], notify: &mut impl FnMut(Event)) -> Result<Step, BlockError> {
        let frame_bytes = match self.position {
            Position::Preface if bytes.starts_with(PREFACE) => PREFACE.len(),
            Position::Preface if PREFACE.starts_with(bytes) => return Ok(Step::Wait),
            Position::Preface | Position::OtherProtocol => {
                self.position = Position::OtherProtocol;
                return Ok(Step::Pass(bytes.len()));
            }
            Position::Frames { unread: 0 } => {
                let Some(head) = Head::parse(bytes) else { return Ok(Step::Wait) };
                if head.kind == HEADERS {
                    return self.header_block(head, bytes, notify);
                }
                if head.kind == PING && !head.has(ACK) {
                    notify(Event::Ping);
                }
                HEAD_BYTES + head.length
            }
            Position::Frames { unread } => unread,
        };
        let passed = frame_bytes.min(bytes.len());
        self.position = Position::Frames { unread: frame_bytes - passed };
        Ok(Step::Pass(passed))
    }

    /// `bytes` starts with the HEADERS frame `head`.
    fn header_block(
        &mut self,
        head: Head,
        bytes: &[u8],
        notify: &mut impl FnMut(Event),
    ) -> Result<Step, BlockError> {
        let Some(length) = block_length(head, bytes)? else { return Ok(Step::Wait) };
        let block = Block::join(head, &bytes[HEAD_BYTES..length]).ok_or(BlockError::Frames)?;
        // h2 allows few CONTINUATION frames. It skips a block whose stream depends on itself, and
        // its table would then be wrong.
        let must_replace =
            self.has_replaced || !head.has(END_HEADERS) || block.dependency == Some(head.stream);
        let reviewed = headers::review(&mut self.decoder, &block.fields, must_replace)?;
        if let Some(fault) = reviewed.fault {
            notify(Event::Malformed { stream: head.stream, fault });
        }
        let Some(replacement) = reviewed.replacement else { return Ok(Step::Pass(length)) };
        self.has_replaced = true;
        self.write_block(head, &replacement);
        Ok(Step::Replaced(length))
    }

    fn write_block(&mut self, original: Head, mut block: &[u8]) {
        let mut head = Head { flags: original.flags & END_STREAM, ..original };
        while block.len() > PAYLOAD_BYTES {
            Head { length: PAYLOAD_BYTES, ..head }.write(&mut self.output);
            self.output.extend_from_slice(&block[..PAYLOAD_BYTES]);
            block.advance(PAYLOAD_BYTES);
            head = Head { kind: CONTINUATION, flags: 0, ..head };
        }
        Head { length: block.len(), flags: head.flags | END_HEADERS, ..head }
            .write(&mut self.output);
        self.output.extend_from_slice(block);
    }
}

/// The length of the HEADERS frame `first` and its CONTINUATION frames, if `bytes` has all of them.
fn block_length(first: Head, bytes: &[u8]) -> Result<Option<usize>, BlockError> {
    let mut head = first;
    let mut length = 0;
    loop {
        length += HEAD_BYTES + head.length;
        if length > limits::HEADER_BLOCK_BYTES {
            return Err(BlockError::TooLarge);
        }
        let Some(rest) = bytes.get(length..) else { return Ok(None) };
        if head.has(END_HEADERS) {
            return Ok(Some(length));
        }
        let Some(next) = Head::parse(rest) else { return Ok(None) };
        if next.kind != CONTINUATION || next.stream != first.stream {
            return Err(BlockError::Frames);
        }
        head = next;
    }
}

/// A header block without its frames.
struct Block<'a> {
    fields: Cow<'a, [u8]>,
    /// The stream that the frame's priority refers to.
    dependency: Option<u32>,
}

impl Block<'_> {
    /// `rest` has the payload of the HEADERS frame `first`, and its whole CONTINUATION frames.
    fn join(first: Head, mut rest: &[u8]) -> Option<Block<'_>> {
        let mut payload = rest.split_off(..first.length)?;
        let padding = if first.has(PADDED) { usize::from(*payload.split_off_first()?) } else { 0 };
        let mut dependency = None;
        if first.has(PRIORITY) {
            dependency = Some(payload.split_off(..5)?.get_u32() & STREAM_MASK);
        }
        let mut fields = Cow::Borrowed(&payload[..payload.len().checked_sub(padding)?]);
        while let Some(head) = Head::parse(rest) {
            let frame = rest.split_off(..HEAD_BYTES + head.length)?;
            fields.to_mut().extend_from_slice(&frame[HEAD_BYTES..]);
        }
        Some(Block { fields, dependency })
    }
}
