//! Large values, stored in blocks that exactly fill redb's pages.
//!
//! redb rounds a page up to a power of two, which wastes up to half of the file if each value has
//! its own. From state format 2 on, large values are therefore appended to a sequence of numbered
//! blocks, and the row holds a pointer. A value fills the rest of the open block, then takes blocks
//! of its own, and leaves its remainder in a new open block.
//!
//! A block is deleted when the last value in it is deleted. Until then, its unused bytes are counted in a
//! separate table, so that deleting a value rewrites no block. A defragmentation recovers those bytes.
//!
//! From format 3 on, each value is compressed separately (`value`). Compressing whole blocks would save more,
//! but a range request reads scattered values, and would have to decompress a block for each.
//!
//! From format 4 on, a pointer also holds its value's CRC, so that a compaction can hash the value without
//! reading it. A value that was copied in compressed form, as from a snapshot, has no CRC.
//!
//! Invariants:
//! - A row holds a pointer if its bytes have one of the lengths of a pointer, and begin with the file's
//!   *marker*. The marker is random, and is chosen after all rows of format 1 were written, so those rows
//!   cannot contain it on purpose. A later value that looks like a pointer is stored in a block, however
//!   short it is.
//! - Block numbers are never reused, and only the open block is ever rewritten.
//!
//! A pointer is the marker (8 bytes), the number of the first block (8), the offset in it (2), and the value's length
//! (4). In format 3, the pointer of a compressed value has the compressed length, followed by the plain length (4). In
//! format 4, every new pointer has the second length, which is 0 for an uncompressed value, and then the CRC-32C of the
//! plain value (4).
//!
//! A block has 16 bytes less than 8, 16, 32 or 64 KiB. A value continues in blocks with consecutive numbers. Each block
//! has the largest size that the rest of the value fills. A remainder goes into a block of the smallest size, which the
//! next value shares. The open block is padded with zeros.

use std::collections::BTreeMap;

use redb::{
    AccessGuard, ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition,
    WriteTransaction,
};

use super::value::{self, Value};
use crate::limits;
use crate::state::file::database::{FILE, failed};
use crate::state::file::pages::{DirectReader, VerifiedFile};
use crate::{Checksum, StorageError};

/// A block number, big-endian because the scrub expects keys in byte order.
type Number = &'static [u8; 8];
pub(crate) type Blocks = ReadOnlyTable<Number, &'static [u8]>;

const BLOCKS_NAME: &str = "blocks";
const BLOCKS: TableDefinition<'static, Number, &[u8]> = TableDefinition::new(BLOCKS_NAME);
const UNUSED: TableDefinition<'static, Number, u32> = TableDefinition::new("blocks-unused");

/// A shorter value stays in its row, where it wastes at most an eighth of a page.
const PACKED_FROM_BYTES: usize = 512;
/// What redb adds to a page with one block: a header, the key and the value's length.
const PAGE_OVERHEAD_BYTES: usize = 16;
/// The size of a block that several values share. Smaller blocks would need more reads per value, and larger
/// blocks would make each read longer.
const SHARED_BYTES: usize = (8 << 10) - PAGE_OVERHEAD_BYTES;
/// The largest page for a part of one value.
const LARGEST_PAGE_BYTES: usize = 64 << 10;

pub(crate) type Marker = [u8; 8];

/// Whether a value is stored in blocks, and so may be compressed.
pub(crate) fn is_large(value: &[u8]) -> bool {
    value.len() >= PACKED_FROM_BYTES
}
/// The size of a plain pointer. A pointer to a compressed value has 4 bytes more, and one with a CRC has 8
/// more.
const POINTER_BYTES: usize = 22;

/// The location of a value.
#[derive(Clone, Copy)]
struct Pointer {
    block: u64,
    offset: u16,
    /// The bytes in the blocks.
    length: u32,
    /// The length of the value, if those bytes are compressed.
    plain_length: Option<u32>,
    /// `Checksum::part_of` the value.
    crc: Option<u32>,
}

/// The part of a value that is in one block.
struct Piece {
    block: u64,
    block_bytes: usize,
    offset: usize,
    length: usize,
}

impl Pointer {
    fn encode(self, marker: &Marker) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(POINTER_BYTES + 2 * size_of::<u32>());
        bytes.extend_from_slice(marker);
        bytes.extend_from_slice(&self.block.to_le_bytes());
        bytes.extend_from_slice(&self.offset.to_le_bytes());
        bytes.extend_from_slice(&self.length.to_le_bytes());
        if self.plain_length.is_some() || self.crc.is_some() {
            bytes.extend_from_slice(&self.plain_length.unwrap_or(0).to_le_bytes());
        }
        bytes.extend(self.crc.into_iter().flat_map(u32::to_le_bytes));
        bytes
    }

    /// Returns `None` if the stored bytes are the value itself.
    fn decode(stored: &[u8], marker: &Marker) -> Option<Self> {
        let (block, rest) = stored.strip_prefix(marker)?.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (plain_length, crc) = match rest.as_chunks() {
            ([], []) => (None, None),
            ([length], []) => (Some(u32::from_le_bytes(*length)), None),
            ([[0, 0, 0, 0], crc], []) => (None, Some(u32::from_le_bytes(*crc))),
            ([length, crc], []) => {
                (Some(u32::from_le_bytes(*length)), Some(u32::from_le_bytes(*crc)))
            }
            _ => return None,
        };
        Some(Self {
            block: u64::from_le_bytes(*block),
            offset: u16::from_le_bytes(*offset),
            length: u32::from_le_bytes(*length),
            plain_length,
            crc,
        })
    }

    fn value_bytes(self) -> usize {
        self.plain_length.unwrap_or(self.length) as usize
    }

    /// The length of the value as a [`Value`] is encoded.
    fn encoded_bytes(self) -> usize {
        self.length as usize + self.plain_length.map_or(0, |_| value::LENGTH_BYTES)
    }

    fn saved_bytes(self) -> u64 {
        self.value_bytes().saturating_sub(self.encoded_bytes()) as u64
    }

    fn pieces(self) -> impl Iterator<Item = Piece> {
        let mut block = self.block;
        let mut offset = usize::from(self.offset);
        let mut left = self.length as usize;
        std::iter::from_fn(move || {
            if left == 0 {
                return None;
            }
            let block_bytes = match offset {
                0 if left >= SHARED_BYTES => {
                    let page_bytes = 1 << (left + PAGE_OVERHEAD_BYTES).ilog2();
                    LARGEST_PAGE_BYTES.min(page_bytes) - PAGE_OVERHEAD_BYTES
                }
                _ => SHARED_BYTES,
            };
            let length = left.min(block_bytes.saturating_sub(offset));
            let piece = Piece { block, block_bytes, offset, length };
            block += 1;
            offset = 0;
            left -= length;
            Some(piece)
        })
    }
}

/// The marker of a file, and the position at which its next large value starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Packing {
    pub(crate) marker: Marker,
    block: u64,
    offset: u16,
    /// Whether the file held much data when it last changed its format.
    pub(crate) has_unpacked_rows: bool,
    /// What compression saves on the values in the file. `None` before format 3.
    pub(crate) saved_bytes: Option<u64>,
}

impl Packing {
    /// Adds the tables for blocks to a file.
    pub(crate) fn begin(
        transaction: &WriteTransaction,
        has_unpacked_rows: bool,
    ) -> Result<Self, StorageError> {
        transaction.open_table(BLOCKS).map_err(failed)?;
        Ok(Self {
            marker: rand::random(),
            block: 0,
            offset: 0,
            has_unpacked_rows,
            saved_bytes: None,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let block = self.block.to_le_bytes();
        let offset = self.offset.to_le_bytes();
        let mut bytes =
            [&self.marker[..], &block, &offset, &[u8::from(self.has_unpacked_rows)]].concat();
        bytes.extend(self.saved_bytes.into_iter().flat_map(u64::to_le_bytes));
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (marker, rest) = bytes.split_first_chunk()?;
        let (block, rest) = rest.split_first_chunk()?;
        let (&[low, high, unpacked], rest) = rest.split_first_chunk()?;
        let saved_bytes =
            if rest.is_empty() { None } else { Some(u64::from_le_bytes(rest.try_into().ok()?)) };
        let block = u64::from_le_bytes(*block);
        let offset = u16::from_le_bytes([low, high]);
        let packing =
            Self { marker: *marker, block, offset, has_unpacked_rows: unpacked == 1, saved_bytes };
        (usize::from(offset) < SHARED_BYTES).then_some(packing)
    }
}

/// Adds and removes values within one transaction, which must not commit before `finish`.
pub(crate) struct BlockWriter<'t> {
    transaction: &'t WriteTransaction,
    packing: Packing,
    has_crcs: bool,
    /// Opened on first use, because small values never need it.
    blocks: Option<Table<'t, Number, &'static [u8]>>,
    /// The used part of the open block, if this transaction has added to it.
    open: Vec<u8>,
    /// For each block: the bytes that this transaction has freed, and its size.
    freed: BTreeMap<u64, (usize, usize)>,
    /// A buffer for one compressed value.
    compressed: Vec<u8>,
}

impl<'t> BlockWriter<'t> {
    pub(crate) fn new(transaction: &'t WriteTransaction, packing: Packing, has_crcs: bool) -> Self {
        let (open, freed, compressed) = Default::default();
        Self { transaction, packing, has_crcs, blocks: None, open, freed, compressed }
    }

    /// Stores a value in blocks and returns its pointer, or `None` if it belongs in its row.
    pub(crate) fn add(&mut self, value: Value<'_>) -> Result<Option<Vec<u8>>, StorageError> {
        let is_ready = value.plain_length.is_some() || value.crc.is_some();
        if is_ready || !is_large(value.bytes) || self.packing.saved_bytes.is_none() {
            return self.add_unchanged(value);
        }
        let mut buffer = std::mem::take(&mut self.compressed);
        let crc = self.has_crcs.then(|| Checksum::part_of(value.bytes));
        let pointer =
            self.add_unchanged(Value { crc, ..Value::compress(value.bytes, &mut buffer) });
        self.compressed = buffer;
        pointer
    }

    /// Like `add`, without an attempt to compress the value.
    pub(crate) fn add_unchanged(
        &mut self,
        value: Value<'_>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let marker = self.packing.marker;
        let Value { bytes, plain_length, crc } = value;
        let fits_row = plain_length.is_none() && !is_large(bytes);
        if fits_row && Pointer::decode(bytes, &marker).is_none() {
            return Ok(None);
        }
        let pointer = Pointer { plain_length, crc, ..self.append(bytes)? };
        match &mut self.packing.saved_bytes {
            Some(saved_bytes) => *saved_bytes += pointer.saved_bytes(),
            None => assert!(plain_length.is_none(), "a compressed value before format 3"),
        }
        Ok(Some(pointer.encode(&marker)))
    }

    fn append(&mut self, value: &[u8]) -> Result<Pointer, StorageError> {
        let Packing { block, offset, .. } = self.packing;
        let pointer =
            Pointer { block, offset, length: value.len() as u32, plain_length: None, crc: None };
        let mut open = std::mem::take(&mut self.open);
        let blocks = self.blocks()?;
        if open.len() < usize::from(offset) {
            let stored = blocks.get(&block.to_be_bytes()).map_err(failed)?;
            let used = stored.as_ref().and_then(|stored| stored.value().get(..offset.into()));
            open.reserve(SHARED_BYTES);
            open.extend_from_slice(used.ok_or_else(|| missing(block))?);
        }
        let mut rest = value;
        let mut next = block;
        for piece in pointer.pieces() {
            let mut content;
            (content, rest) = rest.split_at(piece.length);
            if piece.length < piece.block_bytes {
                open.extend_from_slice(content);
                content = &open;
            }
            if content.len() == piece.block_bytes {
                blocks.insert(&piece.block.to_be_bytes(), content).map_err(failed)?;
                open.clear();
                next += 1;
            }
        }
        assert!(rest.is_empty(), "a pointer does not cover its value");
        assert!(open.len() < SHARED_BYTES, "the open block is full");
        self.packing.block = next;
        self.packing.offset = open.len() as u16;
        self.open = open;
        Ok(pointer)
    }

    /// Frees the blocks of a row that was overwritten or deleted. Returns the length of its value.
    pub(crate) fn remove(&mut self, stored: &[u8]) -> usize {
        let Some(pointer) = Pointer::decode(stored, &self.packing.marker) else {
            return stored.len();
        };
        for piece in pointer.pieces() {
            self.freed.entry(piece.block).or_insert((0, piece.block_bytes)).0 += piece.length;
        }
        if let Some(saved_bytes) = &mut self.packing.saved_bytes {
            *saved_bytes = saved_bytes.saturating_sub(pointer.saved_bytes());
        }
        pointer.value_bytes()
    }

    pub(crate) fn finish(mut self) -> Result<Packing, StorageError> {
        let mut open = std::mem::take(&mut self.open);
        let number = self.packing.block;
        if !open.is_empty() {
            // Pad the open block to its full size, so that redb keeps it in a page of its own.
            open.resize(SHARED_BYTES, 0);
            self.blocks()?.insert(&number.to_be_bytes(), open.as_slice()).map_err(failed)?;
        }
        if self.freed.is_empty() {
            return Ok(self.packing);
        }
        let mut unused = self.transaction.open_table(UNUSED).map_err(failed)?;
        let mut dead = Vec::new();
        let mut dead_bytes = 0;
        for (block, (mut freed, block_bytes)) in std::mem::take(&mut self.freed) {
            let key = block.to_be_bytes();
            if freed < block_bytes {
                freed += unused.get(&key).map_err(failed)?.map_or(0, |it| it.value() as usize);
                if freed < block_bytes {
                    unused.insert(&key, freed as u32).map_err(failed)?;
                    continue;
                }
                unused.remove(&key).map_err(failed)?;
            }
            dead.push(block);
            dead_bytes += block_bytes;
            if dead_bytes >= limits::DELETED_BLOCKS_BYTES {
                self.delete(&std::mem::take(&mut dead))?;
                dead_bytes = 0;
            }
        }
        self.delete(&dead)?;
        Ok(self.packing)
    }

    /// Reads all the blocks before it deletes any. redb makes room for a read by evicting dirty pages, so
    /// each block would otherwise cost a write and a read of the branches above it.
    fn delete(&mut self, dead: &[u64]) -> Result<(), StorageError> {
        let blocks = self.blocks()?;
        for block in dead {
            blocks.get(&block.to_be_bytes()).map_err(failed)?.ok_or_else(|| missing(*block))?;
        }
        for block in dead {
            blocks.remove(&block.to_be_bytes()).map_err(failed)?;
        }
        Ok(())
    }

    fn blocks(&mut self) -> Result<&mut Table<'t, Number, &'static [u8]>, StorageError> {
        Ok(match &mut self.blocks {
            Some(blocks) => blocks,
            closed => closed.insert(self.transaction.open_table(BLOCKS).map_err(failed)?),
        })
    }
}

pub(crate) fn open_blocks(transaction: &ReadTransaction) -> Result<Blocks, StorageError> {
    transaction.open_table(BLOCKS).map_err(failed)
}

/// Resolves the stored values of one read.
pub(crate) struct BlockReader<'a> {
    /// `None` in a file of format 1.
    blocks: Option<&'a (Marker, Blocks)>,
    /// The last block that was read. Rows that were written together share it.
    last: Option<(u64, AccessGuard<'a, &'static [u8]>)>,
    joined: Vec<u8>,
    /// A buffer for one decompressed value.
    plain: Vec<u8>,
    file: &'a VerifiedFile,
    read_bytes: usize,
    /// Opened once this read has turned out to be large.
    direct: Option<DirectReader<'a>>,
}

impl<'a> BlockReader<'a> {
    pub(crate) fn new(blocks: Option<&'a (Marker, Blocks)>, file: &'a VerifiedFile) -> Self {
        Self {
            blocks,
            last: None,
            joined: Vec::new(),
            plain: Vec::new(),
            file,
            read_bytes: 0,
            direct: None,
        }
    }

    /// Bypasses redb's cache from the start, if `rows` values like this one make the read large.
    pub(crate) fn expect(&mut self, rows: usize, stored: &[u8]) {
        let bytes = self.pointer(stored).map_or(0, |it| it.length as usize);
        if self.direct.is_none() && rows.saturating_mul(bytes) >= limits::DIRECT_READ_FROM_BYTES {
            self.read_bytes = limits::DIRECT_READ_FROM_BYTES;
        }
    }

    /// The length of `value`, without reading its blocks.
    pub(crate) fn value_bytes(&self, stored: &[u8]) -> usize {
        self.pointer(stored).map_or(stored.len(), Pointer::value_bytes)
    }

    /// The length of a row's value as a [`Value`] is encoded, without reading its blocks.
    pub(crate) fn encoded_bytes(&self, stored: &[u8]) -> usize {
        self.pointer(stored).map_or(stored.len(), Pointer::encoded_bytes)
    }

    /// The value of a row, given the bytes that the row stores.
    pub(crate) fn value<'v>(&'v mut self, stored: &'v [u8]) -> Result<&'v [u8], StorageError> {
        let Some(pointer) = self.pointer(stored) else { return Ok(stored) };
        self.join(pointer)?;
        let value = Value { bytes: &self.joined, plain_length: pointer.plain_length, crc: None };
        value.decompress(&mut self.plain).ok_or_else(|| {
            StorageError::corrupt(
                FILE,
                format_args!("block {} has an invalid value", pointer.block),
            )
        })
    }

    /// Like `value`, but a compressed value stays so.
    pub(crate) fn stored_value<'v>(
        &'v mut self,
        stored: &'v [u8],
    ) -> Result<Value<'v>, StorageError> {
        let Some(pointer) = self.pointer(stored) else { return Ok(Value::plain(stored)) };
        self.join(pointer)?;
        Ok(Value { bytes: &self.joined, plain_length: pointer.plain_length, crc: None })
    }

    /// Adds the value of a row to a checksum.
    pub(crate) fn add_to(
        &mut self,
        checksum: &mut Checksum,
        stored: &[u8],
    ) -> Result<(), StorageError> {
        match self.pointer(stored) {
            Some(pointer @ Pointer { crc: Some(crc), .. }) => {
                checksum.add_part(crc, pointer.value_bytes());
            }
            _ => checksum.add(self.value(stored)?),
        }
        Ok(())
    }

    fn pointer(&self, stored: &[u8]) -> Option<Pointer> {
        self.blocks.and_then(|(marker, _)| Pointer::decode(stored, marker))
    }

    /// Reads the pieces of a value into `joined`.
    fn join(&mut self, pointer: Pointer) -> Result<(), StorageError> {
        let Some((_, blocks)) = self.blocks else { return Err(missing(pointer.block)) };
        if self.read_bytes >= limits::DIRECT_READ_FROM_BYTES {
            // Reopening follows the commits, whose pages are reused during a long scan.
            self.direct = DirectReader::open(self.file, BLOCKS_NAME);
            self.read_bytes = 0;
        }
        self.read_bytes += pointer.length as usize;
        self.joined.clear();
        self.joined.reserve(pointer.length as usize);
        for Piece { block, offset, length, .. } in pointer.pieces() {
            let direct = self.direct.as_mut().and_then(|direct| direct.block(block));
            if let Some(piece) = direct.and_then(|content| content.get(offset..offset + length)) {
                self.joined.extend_from_slice(piece);
                continue;
            }
            let content = match self.last.take() {
                Some((number, content)) if number == block => content,
                _ => blocks
                    .get(&block.to_be_bytes())
                    .map_err(failed)?
                    .ok_or_else(|| missing(block))?,
            };
            let piece = content.value().get(offset..offset + length);
            self.joined.extend_from_slice(piece.ok_or_else(|| missing(block))?);
            self.last = Some((block, content));
        }
        Ok(())
    }
}

fn missing(block: u64) -> StorageError {
    StorageError::corrupt(FILE, format_args!("block {block} is missing or too short"))
}
