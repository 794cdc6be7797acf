//! A value as the state file holds it: plain, or compressed with LZ4.
//!
//! A snapshot or a defragmentation copies a compressed value without decompressing it, since compressing it
//! again would take most of their time. Such a value is *encoded* as its plain length (4 bytes), followed by
//! the LZ4 block.
//!
//! Invariant: an encoded value is shorter than the plain one.

/// What the encoding of a compressed value adds to its LZ4 block.
pub(crate) const LENGTH_BYTES: usize = size_of::<u32>();
/// A value is compressed if that saves at least this fraction of it.
const LEAST_SAVING_DIVISOR: usize = 8;

/// A key, and its value or `None` for a deletion.
pub(crate) type Row<'a> = (&'a [u8], Option<Value<'a>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Value<'a> {
    pub(crate) bytes: &'a [u8],
    /// The length of the value, if `bytes` are compressed.
    pub(crate) plain_length: Option<u32>,
    /// `Checksum::part_of` the plain value. If it is set, compression has been tried.
    pub(crate) crc: Option<u32>,
}

impl<'a> Value<'a> {
    pub(crate) fn plain(bytes: &'a [u8]) -> Self {
        Self { bytes, plain_length: None, crc: None }
    }

    /// Leaves the value plain if too little is saved, as with an encrypted one.
    pub(crate) fn compress(plain: &'a [u8], buffer: &'a mut Vec<u8>) -> Self {
        let room = lz4_flex::block::get_maximum_output_size(plain.len());
        buffer.resize(buffer.len().max(room), 0);
        let length = lz4_flex::block::compress_into(plain, buffer)
            .expect("the buffer has room for any result");
        if length + LENGTH_BYTES >= plain.len() - plain.len() / LEAST_SAVING_DIVISOR {
            return Self::plain(plain);
        }
        Self { bytes: &buffer[..length], plain_length: Some(plain.len() as u32), crc: None }
    }

    /// Returns `None` if the bytes are not an LZ4 block of the stated length.
    pub(crate) fn decompress(self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        if self.plain_length.is_none() {
            return Some(self.bytes);
        }
        let length = self.plain_bytes();
        buffer.resize(buffer.len().max(length), 0);
        match lz4_flex::block::decompress_into(self.bytes, &mut buffer[..length]) {
            Ok(written) if written == length => Some(&buffer[..length]),
            _ => None,
        }
    }

    /// Decodes a compressed value. Returns `None` if its lengths break the invariant.
    pub(crate) fn decode_compressed(encoded: &'a [u8]) -> Option<Self> {
        let (length, bytes) = encoded.split_first_chunk()?;
        let length = u32::from_le_bytes(*length);
        let is_valid = !bytes.is_empty() && encoded.len() < length as usize;
        is_valid.then_some(Self { bytes, plain_length: Some(length), crc: None })
    }

    pub(crate) fn plain_bytes(self) -> usize {
        self.plain_length.map_or(self.bytes.len(), |length| length as usize)
    }
}
