//! Messages in an unlinked temporary file, so that a plan of any size takes little memory and leaves nothing behind.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use tempfile::SpooledTempFile;

use crate::error::Error;

/// The size of one read or write of the file.
const BLOCK_BYTES: usize = 64 << 10;
const LENGTH_BYTES: usize = size_of::<u64>();

#[derive(Debug, Clone, Copy)]
pub enum Storage {
    Disk,
    /// For a server, whose file system may be read-only. More than these bytes are an error.
    Memory(u64),
}

pub struct Spool<T> {
    file: SpooledTempFile,
    storage: Storage,
    /// The size of the file, without `unwritten`.
    written_bytes: u64,
    unwritten: Vec<u8>,
    /// The last block that was read, and its position.
    block: (u64, Bytes),
    messages: PhantomData<T>,
}

impl<T: Message + Default> Spool<T> {
    pub fn new(storage: Storage) -> Self {
        let in_memory = if matches!(storage, Storage::Disk) { BLOCK_BYTES } else { usize::MAX };
        let file = tempfile::spooled_tempfile(in_memory);
        Self {
            file,
            storage,
            written_bytes: 0,
            unwritten: Vec::new(),
            block: Default::default(),
            messages: PhantomData,
        }
    }

    /// The position of the next message. That of the first is 0.
    pub fn end(&self) -> u64 {
        self.written_bytes + self.unwritten.len() as u64
    }

    pub fn push(&mut self, message: &T) -> Result<(), Error> {
        self.unwritten.extend((message.encoded_len() as u64).to_ne_bytes());
        message.encode(&mut self.unwritten).map_err(io::Error::from)?;
        match self.storage {
            Storage::Memory(limit) if self.end() > limit => Err(Error::TooLargeForMemory(limit)),
            _ if self.unwritten.len() >= BLOCK_BYTES => Ok(self.flush()?),
            _ => Ok(()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(self.written_bytes))?;
        self.file.write_all(&self.unwritten)?;
        self.written_bytes = self.end();
        self.unwritten.clear();
        Ok(())
    }

    /// Reads the message at a position, and advances that. `None` at the end.
    pub fn read(&mut self, position: &mut u64) -> Result<Option<T>, Error> {
        if *position == self.end() {
            return Ok(None);
        }
        let length =
            self.bytes(*position, LENGTH_BYTES)?[..].try_into().map_err(io::Error::other)?;
        let length = u64::from_ne_bytes(length);
        let message = self.bytes(*position + LENGTH_BYTES as u64, length as usize)?;
        *position += LENGTH_BYTES as u64 + length;
        // A copy, so that a small message does not keep its block in memory.
        Ok(Some(T::decode(&message[..]).map_err(io::Error::from)?))
    }

    fn bytes(&mut self, position: u64, length: usize) -> io::Result<Bytes> {
        let (start, block) = &self.block;
        if position < *start || position + length as u64 > start + block.len() as u64 {
            // Reads in no order take only what they need.
            let is_in_order = (*start..=start + block.len() as u64).contains(&position);
            let wanted = length.max(if is_in_order { BLOCK_BYTES } else { 1 << 10 });
            self.flush()?;
            let mut block = vec![0; wanted.min((self.written_bytes - position) as usize)];
            self.file.seek(SeekFrom::Start(position))?;
            self.file.read_exact(&mut block)?;
            self.block = (position, block.into());
        }
        let offset = (position - self.block.0) as usize;
        Ok(self.block.1.slice(offset..offset + length))
    }
}
