//! The encoding of the log file's header, segment headers and frame headers.
//!
//! Everything is sector-aligned, so a new write never touches a sector that holds acknowledged
//! data. Checksums are seeded with the file's salt, so client data is never mistaken for a header.
//!
//! Numbers are unsigned and little-endian, and checksums are XXH3-64.
//!
//! The log is a header of 4,096 bytes, followed by segments. A segment contains frames, and a frame contains records. A
//! sector is 512 bytes. The file can go on after its last segment, and a reader ignores that part.
//!
//! # Header
//!
//! - Offset 0, 8 bytes: `INSTARLG`.
//! - Offset 8, 4 bytes: the version, 1.
//! - Offset 12, 4 bytes: the segment unit in sectors, which is 8192, or fewer on a volume under 64 MiB. Every segment's
//!   length is a multiple of it.
//! - Offset 16, 8 bytes: the salt, a random value chosen when the file was created. It seeds every other checksum in
//!   the file.
//! - Offset 24, 8 bytes: checksum of bytes 0 to 23.
//!
//! # Segments
//!
//! A segment begins with a header of one sector, and its length never changes.
//!
//! | Offset | Bytes | Content |
//! |---|---|---|
//! | 0 | 8 | `segment` followed by a space |
//! | 8 | 8 | The segment's offset in the file |
//! | 16 | 8 | The segment's length in bytes, including this header |
//! | 24 | 8 | Checksum of bytes 0 to 23, seeded with the bitwise complement of the salt |
//!
//! # Frames
//!
//! Each frame is written with one write and one fsync. It begins on a sector boundary, and is padded with zeros to the
//! next.
//!
//! | Offset | Bytes | Content |
//! |---|---|---|
//! | 0 | 8 | Length of the records |
//! | 8 | 8 | Sequence number: 1 for the file's first frame, increasing by one |
//! | 16 | 8 | Checksum of the records |
//! | 24 | 8 | Checksum of bytes 0 to 23 |
//! | 32 | | The records |
//! | After the records | 8 | The Hamming code (`hamming`). Bit B of byte N has position 8 × N + B. |
//!
//! The Hamming code must fit in the padding. Otherwise the writer extends the records into the next sector with a
//! Truncate record for index 2^63 − 1, which has no effect. Release 0.1.0 leaves zeros in place of the code, and
//! ignores it. A frame without the code is corrected only if it has at most 32 KiB, or 4 KiB if it is the last one.
//!
//! After the fsync, the writer puts a *seal* where the next frame will begin, and does not sync it. A seal is a frame
//! header with length 0 and the next sequence number. Its records checksum is the bitwise complement of the checksum of
//! no bytes. Release 0.1.0 reads it as a torn frame.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::HeaderError;

/// The unit that a disk writes atomically.
pub const SECTOR_BYTES: u64 = 512;
/// The header, plus space reserved for later versions.
pub const FILE_HEADER_BYTES: u64 = 4096;
pub const FRAME_HEAD_BYTES: usize = 32;

pub const FILE_MAGIC: &[u8; 8] = b"INSTARLG";
const VERSION: u32 = 1;
const SEGMENT_MAGIC: &[u8; 8] = b"segment ";

/// Parameters of the whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHeader {
    /// Every segment's length is a multiple of this.
    pub segment_bytes: u64,
    pub salt: u64,
}

impl FileHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = FILE_MAGIC.to_vec();
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&((self.segment_bytes / SECTOR_BYTES) as u32).to_le_bytes());
        bytes.extend_from_slice(&self.salt.to_le_bytes());
        bytes.extend_from_slice(&xxh3_64_with_seed(&bytes, 0).to_le_bytes());
        bytes.resize(FILE_HEADER_BYTES as usize, 0);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        if !bytes.starts_with(FILE_MAGIC) {
            return Err(HeaderError::Invalid("it has the wrong magic number"));
        }
        let (Some(version_and_sectors), Some(salt), Some(checksum), FILE_HEADER_BYTES) =
            (number(bytes, 8), number(bytes, 16), number(bytes, 24), bytes.len() as u64)
        else {
            return Err(HeaderError::Invalid("its header is truncated"));
        };
        if checksum != xxh3_64_with_seed(&bytes[..24], 0) {
            return Err(HeaderError::Invalid("the checksum of its header is wrong"));
        }
        if version_and_sectors as u32 != VERSION {
            return Err(HeaderError::UnsupportedVersion);
        }
        match (version_and_sectors >> 32) * SECTOR_BYTES {
            0 => Err(HeaderError::Invalid("its segment size is zero")),
            segment_bytes => Ok(Self { segment_bytes, salt }),
        }
    }

    /// Encodes a segment header. It includes the segment's offset, so it is valid nowhere else.
    pub fn encode_segment(&self, extent: Extent) -> [u8; SECTOR_BYTES as usize] {
        let mut sector = [0; SECTOR_BYTES as usize];
        sector[..8].copy_from_slice(SEGMENT_MAGIC);
        sector[8..16].copy_from_slice(&extent.offset.to_le_bytes());
        sector[16..24].copy_from_slice(&extent.bytes.to_le_bytes());
        // A different seed than for frame headers, so that the two cannot be confused.
        let checksum = xxh3_64_with_seed(&sector[..24], !self.salt);
        sector[24..32].copy_from_slice(&checksum.to_le_bytes());
        sector
    }

    /// Decodes a segment header. Returns `None` if it is invalid or belongs to another offset.
    pub fn decode_segment(&self, sector: &[u8], offset: u64) -> Option<Extent> {
        let checksum = xxh3_64_with_seed(sector.get(..24)?, !self.salt);
        let bytes = number(sector, 16)?;
        let whole = sector.starts_with(SEGMENT_MAGIC)
            && number(sector, 8)? == offset
            && number(sector, 24)? == checksum
            && bytes > 0
            && bytes % self.segment_bytes == 0;
        whole.then_some(Extent { offset, bytes })
    }

    pub fn encode_frame(&self, sequence: u64, payload: &[u8]) -> [u8; FRAME_HEAD_BYTES] {
        self.encode_head(payload.len(), sequence, xxh3_64_with_seed(payload, self.salt))
    }

    /// Encodes the seal that follows a durable frame: the header of an empty next frame, with a
    /// wrong payload checksum. Versions without seals read it as a torn frame, which equally proves
    /// that the previous frame was complete.
    pub fn encode_seal(&self, next_sequence: u64) -> [u8; FRAME_HEAD_BYTES] {
        self.encode_head(0, next_sequence, !xxh3_64_with_seed(&[], self.salt))
    }

    fn encode_head(&self, bytes: usize, sequence: u64, of_payload: u64) -> [u8; FRAME_HEAD_BYTES] {
        let mut head = [0; FRAME_HEAD_BYTES];
        head[..8].copy_from_slice(&(bytes as u64).to_le_bytes());
        head[8..16].copy_from_slice(&sequence.to_le_bytes());
        head[16..24].copy_from_slice(&of_payload.to_le_bytes());
        let of_head = xxh3_64_with_seed(&head[..24], self.salt);
        head[24..].copy_from_slice(&of_head.to_le_bytes());
        head
    }

    /// Decodes a frame header. The payload is not verified.
    pub fn decode_frame(&self, head: &[u8]) -> Option<FrameHead> {
        let checksum = xxh3_64_with_seed(head.get(..24)?, self.salt);
        (number(head, 24)? == checksum).then_some(FrameHead {
            payload_bytes: usize::try_from(number(head, 0)?).ok()?,
            sequence: number(head, 8)?,
            checksum: number(head, 16)?,
        })
    }

    /// Decodes the frame at the start of `bytes`, if it is complete and its checksums match.
    pub fn whole_frame<'a>(&self, bytes: &'a [u8]) -> Option<(FrameHead, &'a [u8])> {
        let head = self.decode_frame(bytes)?;
        let payload = bytes.get(FRAME_HEAD_BYTES..)?.get(..head.payload_bytes)?;
        (xxh3_64_with_seed(payload, self.salt) == head.checksum).then_some((head, payload))
    }
}

/// A byte range of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub bytes: u64,
}

impl Extent {
    pub fn end(&self) -> u64 {
        self.offset + self.bytes
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHead {
    pub payload_bytes: usize,
    /// The previous frame's sequence number plus one.
    pub sequence: u64,
    checksum: u64,
}

impl FrameHead {
    /// The frame's size in the file. A claimed length may exceed that of any file.
    pub fn frame_bytes(&self) -> u64 {
        frame_bytes(self.payload_bytes.min(isize::MAX as usize))
    }
}

/// The size in the file of a frame with this payload, including header and padding.
pub fn frame_bytes(payload_bytes: usize) -> u64 {
    ((FRAME_HEAD_BYTES + payload_bytes) as u64).next_multiple_of(SECTOR_BYTES)
}

fn number(bytes: &[u8], at: usize) -> Option<u64> {
    let bytes = bytes.get(at..at + 8)?.try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}
