//! Decodes header blocks, and encodes fields without compression (RFC 7541). h2's own decoder is
//! private.
//!
//! Invariant: after the same header blocks, the decoder's dynamic table equals that of the client's encoder.

use std::collections::VecDeque;

use h2::Reason;

use super::huffman;
use crate::limits;

/// The size of the dynamic table. The server announces no other.
const TABLE_BYTES: usize = 4096;
/// What a field adds to the size of a table or a header list, besides its name and value.
const FIELD_OVERHEAD_BYTES: usize = 32;
/// The first fields of the static table. The others have an empty value.
const STATIC_FIELDS: [(&str, &str); 16] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
];
#[rustfmt::skip]
const STATIC_NAMES: [&str; 45] = [
    "accept-language", "accept-ranges", "accept", "access-control-allow-origin", "age", "allow",
    "authorization", "cache-control", "content-disposition", "content-encoding", "content-language",
    "content-length", "content-location", "content-range", "content-type", "cookie", "date", "etag",
    "expect", "expires", "from", "host", "if-match", "if-modified-since", "if-none-match",
    "if-range", "if-unmodified-since", "last-modified", "link", "location", "max-forwards",
    "proxy-authenticate", "proxy-authorization", "range", "referer", "refresh", "retry-after",
    "server", "set-cookie", "strict-transport-security", "transfer-encoding", "user-agent", "vary",
    "via", "www-authenticate",
];

/// A header block that cannot be decoded. Later blocks depend on it, so the connection must end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum BlockError {
    #[error("the frames of a header block are invalid")]
    Frames,
    #[error("a header block is not valid HPACK")]
    Compression,
    #[error("the headers are far larger than the limit of {} bytes", limits::HEADER_LIST_BYTES)]
    TooLarge,
}

impl BlockError {
    pub(super) fn code(self) -> Reason {
        match self {
            BlockError::Frames => Reason::PROTOCOL_ERROR,
            BlockError::Compression => Reason::COMPRESSION_ERROR,
            BlockError::TooLarge => Reason::ENHANCE_YOUR_CALM,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    /// Whether it is from the dynamic table, so that the client has sent it before.
    pub(super) is_repeated: bool,
}

/// A field's name, followed by its value.
struct Entry {
    text: Box<[u8]>,
    name_bytes: usize,
}

pub(super) struct Decoder {
    /// The dynamic table, newest first.
    entries: VecDeque<Entry>,
    size: usize,
    capacity: usize,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder { entries: VecDeque::new(), size: 0, capacity: TABLE_BYTES }
    }
}

impl Decoder {
    /// Calls `found` for each field of a whole block. Returns the size of the header list.
    pub(super) fn decode(
        &mut self,
        mut block: &[u8],
        mut found: impl FnMut(Field<'_>),
    ) -> Result<usize, BlockError> {
        let mut text = Vec::new();
        let mut size = 0;
        while let Some(first) = block.first() {
            // A new size for the table.
            if (0x20..0x40).contains(first) {
                let capacity = integer(&mut block, 5).filter(|it| *it <= TABLE_BYTES);
                self.capacity = capacity.ok_or(BlockError::Compression)?;
                self.evict();
                continue;
            }
            let field = self.next_field(&mut block, &mut text).ok_or(BlockError::Compression)?;
            size += field.name.len() + field.value.len() + FIELD_OVERHEAD_BYTES;
            if size > limits::HEADER_BLOCK_BYTES {
                return Err(BlockError::TooLarge);
            }
            found(field);
        }
        Ok(size)
    }

    /// A field that is in no table is decoded into `text`.
    fn next_field<'a>(&'a mut self, block: &mut &[u8], text: &'a mut Vec<u8>) -> Option<Field<'a>> {
        let is_added = match block.first()? {
            0x80.. => return self.get(integer(block, 7)?),
            0x40.. => true,
            _ => false,
        };
        text.clear();
        match integer(block, if is_added { 6 } else { 4 })? {
            0 => string(block, text)?,
            index => text.extend_from_slice(self.get(index)?.name),
        }
        let name_bytes = text.len();
        string(block, text)?;
        if is_added {
            self.entries.push_front(Entry { text: text.as_slice().into(), name_bytes });
            self.size += text.len() + FIELD_OVERHEAD_BYTES;
            self.evict();
        }
        let (name, value) = text.split_at(name_bytes);
        Some(Field { name, value, is_repeated: false })
    }

    fn get(&self, index: usize) -> Option<Field<'_>> {
        let index = index.checked_sub(1)?;
        let (name, value) = match index.checked_sub(STATIC_FIELDS.len()) {
            None => STATIC_FIELDS[index],
            Some(index) if index < STATIC_NAMES.len() => (STATIC_NAMES[index], ""),
            Some(index) => {
                let entry = self.entries.get(index - STATIC_NAMES.len())?;
                let (name, value) = entry.text.split_at(entry.name_bytes);
                return Some(Field { name, value, is_repeated: true });
            }
        };
        Some(Field { name: name.as_bytes(), value: value.as_bytes(), is_repeated: false })
    }

    fn evict(&mut self) {
        while self.size > self.capacity
            && let Some(oldest) = self.entries.pop_back()
        {
            self.size -= oldest.text.len() + FIELD_OVERHEAD_BYTES;
        }
    }
}

/// Takes an integer that starts in the low `prefix_bits` of the first byte, and is below 2^29.
fn integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Takes a string, and appends it to `text`.
fn string(block: &mut &[u8], text: &mut Vec<u8>) -> Option<()> {
    let is_huffman = *block.first()? >= 0x80;
    let length = integer(block, 7)?;
    let bytes = block.split_off(..length)?;
    if is_huffman {
        text.reserve(length * 8 / 5);
        return huffman::decode(bytes, text);
    }
    text.extend_from_slice(bytes);
    Some(())
}

/// Appends a field that neither uses nor changes the receiver's table.
pub(super) fn encode(name: &[u8], value: &[u8], block: &mut Vec<u8>) {
    block.push(0);
    for text in [name, value] {
        block.push(text.len().min(0x7f) as u8);
        if let Some(mut rest) = text.len().checked_sub(0x7f) {
            while rest >= 0x80 {
                block.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            block.push(rest as u8);
        }
        block.extend_from_slice(text);
    }
}
