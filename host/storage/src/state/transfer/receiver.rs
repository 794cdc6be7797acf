//! Builds a state file from a snapshot while it arrives, and continues one that was interrupted.
//!
//! Durable rows go into their tables. Derived rows become the file's saved derived tables, so that the member
//! need not read all rows again to rebuild them.
//!
//! Invariants:
//! - Each transaction records the position in the snapshot that its rows reach. After a crash, the file
//!   therefore has exactly the rows before the position that it names.
//! - Only the last transaction writes the applied state, after the snapshot's checksum has matched. That
//!   checksum covers the rows of earlier attempts too.

use std::io::Read;
use std::path::Path;

use instar_env::tunable;
use redb::{Durability, ReadableDatabase, ReadableTable, TableError, WriteTransaction};

use crate::file::{Backend, if_found};
use crate::state::copies::new_file::{Filling, durable_tables, seal};
use crate::state::copies::position::Position;
use crate::state::copies::snapshot::SnapshotReader;
use crate::state::file::catch_panic::{GuardedDatabase, guarded};
use crate::state::file::database::{META, failed, open_fresh, open_state, open_unchanged};
use crate::state::rows::chunk::Chunk;
use crate::state::rows::meta::prepare;
use crate::state::transactions::saved_derived::Update;
use crate::{AppliedState, FileOpener, StorageError, limits};

/// The name of the file in errors.
const FILE: &str = "state.new";
const PROGRESS: &str = "transfer";

/// What a sender announces before the bytes of a snapshot.
#[derive(Debug, Clone, Copy, Default)]
pub struct Transfer {
    /// The sender's name for these bytes. 0 if the transfer cannot resume.
    pub snapshot_id: u64,
    /// The length of the whole snapshot.
    pub size_bytes: u64,
    /// Where in the snapshot the bytes begin.
    pub offset: u64,
}

/// How far an unfinished file has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    pub snapshot_id: u64,
    pub position: Position,
    /// The number of records of the saved derived tables.
    records: u64,
    /// The snapshot's header, which is sent only once.
    head: Vec<u8>,
}

impl Progress {
    /// Reads the progress of a file, which is not modified. `None` if there is nothing to continue.
    pub fn of(path: &Path, opener: &FileOpener) -> Result<Option<Self>, StorageError> {
        let metadata = if_found(path.metadata()).map_err(|it| StorageError::path(path, it))?;
        if metadata.is_none() {
            return Ok(None);
        }
        Self::read(&open_unchanged(path, opener)?)
    }

    fn read(database: &GuardedDatabase) -> Result<Option<Self>, StorageError> {
        guarded(FILE, || {
            let meta = match database.begin_read().map_err(failed)?.open_table(META) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                meta => meta.map_err(failed)?,
            };
            let Some(row) = meta.get(PROGRESS).map_err(failed)? else { return Ok(None) };
            let malformed = || StorageError::corrupt(FILE, "its progress is malformed");
            Self::decode(row.value()).map(Some).ok_or_else(malformed)
        })
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.snapshot_id, self.records].map(u64::to_le_bytes);
        let head_bytes = (self.head.len() as u32).to_le_bytes();
        [numbers.as_flattened(), &head_bytes, &self.head, &self.position.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (snapshot_id, rest) = bytes.split_first_chunk()?;
        let (records, rest) = rest.split_first_chunk()?;
        let (head_bytes, rest) = rest.split_first_chunk()?;
        let (head, position) = rest.split_at_checked(u32::from_le_bytes(*head_bytes) as usize)?;
        Some(Self {
            snapshot_id: u64::from_le_bytes(*snapshot_id),
            position: Position::decode(position)?,
            records: u64::from_le_bytes(*records),
            head: head.to_vec(),
        })
    }
}

/// Builds the state file at `path` from the bytes of `source`, or continues it if the transfer has an offset.
/// Returns the applied state.
///
/// If `source` ends early, the file can be continued from its [`Progress`]. After any other failure, the
/// caller must remove it.
pub fn receive(
    source: impl Read,
    transfer: Transfer,
    path: &Path,
    opener: &FileOpener,
) -> Result<AppliedState, StorageError> {
    let Transfer { snapshot_id, size_bytes, offset } = transfer;
    if offset == 0 {
        let reader = SnapshotReader::of_transfer(source, size_bytes, path)?;
        let database = open_fresh(path, opener)?;
        let filling = Filling::new(reader.applied_state().format, Default::default());
        return Receiver { database, reader, filling, transfer, records: 0 }.run();
    }
    let database = open_state(path, opener, limits::FRESH_STATE_CACHE_BYTES)?;
    let Progress { position, records, head, .. } = Progress::read(&database)?
        .filter(|it| it.snapshot_id == snapshot_id && it.position.offset == offset)
        .ok_or_else(|| StorageError::corrupt(FILE, "the transfer does not continue it"))?;
    let mut reader = SnapshotReader::of_transfer(head.chain(source), size_bytes, path)?;
    reader.skip_to(position);
    let filling = Filling::new(reader.applied_state().format, prepare(&database, &[])?.contents);
    Receiver { database, reader, filling, transfer, records }.run()
}

struct Receiver<R> {
    database: GuardedDatabase,
    reader: SnapshotReader<R>,
    filling: Filling,
    transfer: Transfer,
    records: u64,
}

impl<R: Read> Receiver<R> {
    fn run(mut self) -> Result<AppliedState, StorageError> {
        guarded(FILE, || self.fill())?;
        Ok(self.reader.applied_state().clone())
    }

    fn fill(&mut self) -> Result<(), StorageError> {
        let tables = durable_tables(&self.reader)?;
        let save_bytes = (self.transfer.size_bytes / limits::TRANSFER_SAVES)
            .max(tunable!(limits::TRANSFER_SAVE_BYTES));
        let chunk_bytes = save_bytes.min(limits::ROW_CHUNK_BYTES as u64) as usize;
        let mut saved_offset = self.transfer.offset;
        let mut chunk = Chunk::default();
        while self.reader.next_rows(&mut chunk, chunk_bytes)? && !self.reader.has_ended() {
            let offset = self.reader.position().offset;
            let must_save = offset - saved_offset >= save_bytes;
            self.append(&chunk, must_save)?;
            if must_save {
                saved_offset = offset;
            }
        }
        let transaction = self.begin(&chunk)?;
        transaction.open_table(META).map_err(failed)?.remove(PROGRESS).map_err(failed)?;
        seal(&self.database, transaction, &tables, self.reader.applied_state())
    }

    /// Commits rows, and their position. With `must_save`, both survive a crash.
    fn append(&mut self, chunk: &Chunk, must_save: bool) -> Result<(), StorageError> {
        let mut transaction = self.begin(chunk)?;
        if self.transfer.snapshot_id != 0 {
            let progress = Progress {
                snapshot_id: self.transfer.snapshot_id,
                position: self.reader.position().clone(),
                records: self.records,
                head: self.reader.head().to_vec(),
            };
            let mut meta = transaction.open_table(META).map_err(failed)?;
            meta.insert(PROGRESS, progress.encode().as_slice()).map_err(failed)?;
        }
        if must_save {
            // Otherwise redb would read the whole file after a crash.
            transaction.set_quick_repair(true);
            return transaction.commit().map_err(failed);
        }
        transaction.set_durability(Durability::None).map_err(failed)?;
        transaction.commit().map_err(failed)?;
        // One large fsync would delay those of the log.
        self.database.file().sync_data().map_err(failed)
    }

    /// Begins a transaction that has the rows of `chunk`.
    fn begin(&mut self, chunk: &Chunk) -> Result<WriteTransaction, StorageError> {
        let derived = self.reader.derived_tables();
        let rows = chunk.rows().filter(|(table, ..)| derived.contains(table));
        let mut update =
            Update::of_copy(&mut self.records, rows.map(|(id, key, value)| (id, key, value.bytes)));
        if self.reader.has_ended() && !derived.is_empty() {
            update.complete_copy(self.records, self.reader.applied_state());
        }
        self.filling.begin(&self.database, |transaction, writer| {
            chunk.append_except(derived, writer)?;
            update.write(transaction, writer)
        })
    }
}
