//! Keeps compressed chunks in a temporary file beside the state.
//!
//! An entry must be applied even on a full disk, so a chunk that cannot be written stays in memory.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use xxhash_rust::xxh3::xxh3_64;

use crate::budget::ScratchFile;
use crate::state::derived::{Leaf, Packed};
use crate::{DiskBudget, StorageError, limits};

const FILE: &str = "the temporary file of a large delete";
/// Lower in this crate's tests, so that their chunks reach the file.
const MEMORY_BYTES: usize = if cfg!(test) { 100 } else { limits::SPILL_MEMORY_BYTES };

pub(super) enum Place {
    Memory(Packed),
    File { offset: u64, length: usize, checksum: u64 },
}

#[derive(Default)]
pub(super) struct ChunkStore {
    file: Option<ScratchFile>,
    /// The size of all chunks.
    bytes: usize,
    has_failed: bool,
}

impl ChunkStore {
    pub(super) fn put(&mut self, chunk: &Leaf, budget: &DiskBudget) -> Place {
        let packed = chunk.pack();
        self.bytes += packed.bytes().len();
        if self.bytes > MEMORY_BYTES && !self.has_failed {
            match self.write(packed.bytes(), budget) {
                Ok(Some(place)) => return place,
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot write {FILE}; keeping its rows in memory");
                    self.has_failed = true;
                }
            }
        }
        Place::Memory(packed)
    }

    /// Returns `None` for a state that is not a running member's.
    fn write(&mut self, bytes: &[u8], budget: &DiskBudget) -> io::Result<Option<Place>> {
        let Some(directory) = budget.state_directory() else { return Ok(None) };
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(ScratchFile::create(directory, budget)?),
        };
        let offset = file.length();
        file.write_all(bytes)?;
        Ok(Some(Place::File { offset, length: bytes.len(), checksum: xxh3_64(bytes) }))
    }

    pub(super) fn get(&self, place: &Place) -> Result<Leaf, StorageError> {
        match (place, &self.file) {
            (Place::Memory(packed), _) => Ok(packed.unpack()),
            (&Place::File { offset, length, checksum }, Some(file)) => {
                let mut bytes = vec![0; length];
                let read = file.file().read_exact_at(&mut bytes, offset);
                read.map_err(|error| StorageError::io(FILE, error))?;
                if xxh3_64(&bytes) != checksum {
                    return Err(StorageError::io(FILE, "its checksum is wrong"));
                }
                Ok(Packed::from_bytes(&bytes).unpack())
            }
            (Place::File { .. }, None) => {
                unreachable!("the file is open until the store is dropped")
            }
        }
    }
}
