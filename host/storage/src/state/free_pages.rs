//! Finds the free pages of the state file, so that they count as room while the disk is short of space.
//!
//! redb has no call that lists its free pages, and may write to the unallocated end of its file before it
//! reuses them. To find them, a second instance of redb opens the file as it would after a crash, and inserts
//! dummy rows until the file would have to grow. Its writes are intercepted and never reach the file. Each
//! page that it tried to fill with a dummy row is free.
//!
//! Invariants:
//! - The search runs only at a checkpoint that is on disk, while no view reads an earlier one (see `cache`).
//! - The state's own instance of redb is reopened before the search. Right after a checkpoint, a running
//!   instance allocates more pages for redb's internal tables, and the search would wrongly report those
//!   pages as free.
//! - Searches take at most `1 / PAUSE_FACTOR` of the elapsed time.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_env::thread;
use parking_lot::Mutex;
use redb::{StorageBackend, TableDefinition};

use super::State;
use super::database::failed;
use super::pages::VerifiedFile;
use crate::StorageError;
use crate::budget::DataFile;

const PAUSE_FACTOR: u32 = 8;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A row that takes 64 KiB of adjacent pages, and one that takes a single page.
static LARGE_ROW: [u8; 48 << 10] = [0x5a; _];
const SMALL_ROW_BYTES: usize = 3 << 10;

/// The last search.
pub(super) struct Search {
    /// `State::changed_bytes` and `Pins::pinned_bytes` at the time.
    changed_bytes: u64,
    pinned_bytes: u64,
    next_at: Instant,
}

impl State {
    /// Searches for free pages if the disk needs that. Call it after each checkpoint.
    pub fn find_free_pages(&mut self) -> Result<(), StorageError> {
        if self.needs_search() { self.search().map(drop) } else { Ok(()) }
    }

    pub(super) fn needs_search(&self) -> bool {
        let budget = &self.budget;
        budget.needs_free_pages()
            && !budget.has_waiting_writes()
            && self.failure().is_none()
            && !self.knows_free_pages()
            && self.unlisted_bytes().is_some_and(|bytes| bytes <= budget.margin_bytes() / 4)
            && self.last_search.as_ref().is_none_or(|search| Instant::now() >= search.next_at)
    }

    fn changed_bytes(&self) -> u64 {
        self.budget.freed_bytes() + self.budget.put_bytes()
    }

    /// Whether little has changed since the last search.
    pub(super) fn knows_free_pages(&self) -> bool {
        self.last_search.as_ref().is_some_and(|search| {
            let unpinned_bytes =
                search.pinned_bytes.saturating_sub(self.budget.pins().pinned_bytes());
            self.changed_bytes() - search.changed_bytes + unpinned_bytes
                < self.budget.margin_bytes() / 4
        })
    }

    /// Returns false if the search is not possible now.
    pub(crate) fn search(&mut self) -> Result<bool, StorageError> {
        if !self.is_only_at_checkpoint()? {
            return Ok(false);
        }
        // Wait until the checkpoint is on disk. Give up if its write is waiting for space, because this
        // thread must not block on a full disk.
        while self.database.file().is_busy() {
            if self.budget.has_waiting_writes() || self.failure().is_some() {
                return Ok(false);
            }
            thread::sleep(DISK_POLL_INTERVAL);
        }
        let started = Instant::now();
        self.reopen(self.cache_bytes)?;
        self.unless_failed(|state| {
            let file = state.database.pages();
            let (length, mut parts) = (file.len().map_err(failed)?, free_pages(file)?);
            // The file may be longer than redb knows (`DiskBudget::keeps_space`).
            let end = fs::metadata(&state.path).map_err(failed)?.len().max(length);
            let step = state.budget.margin_bytes() / 4;
            parts.extend((length..end).step_by(step as usize).map(|at| at..end.min(at + step)));
            state.budget.set_unused(DataFile::State, end, parts);
            Ok(())
        })?;
        self.budget.note_search();
        self.budget.measure();
        self.last_search = Some(Search {
            changed_bytes: self.changed_bytes(),
            pinned_bytes: self.budget.pins().pinned_bytes(),
            next_at: started + started.elapsed() * PAUSE_FACTOR,
        });
        Ok(true)
    }
}

/// Searches in two runs. Large rows make the search fast, but miss the small gaps, and an instance of redb is
/// unusable after the first row that does not fit. So the first run counts how many large rows fit. The
/// second run inserts that many, and continues with small rows.
fn free_pages(file: &VerifiedFile) -> Result<Vec<Range<u64>>, StorageError> {
    let (large_rows, _) = fill(file, usize::MAX)?;
    Ok(fill(file, large_rows)?.1)
}

/// Returns how many rows fit, and their pages.
fn fill(file: &VerifiedFile, large_rows: usize) -> Result<(usize, Vec<Range<u64>>), StorageError> {
    let written = Arc::default();
    let backend = UnchangedFile { file: file.clone(), written: Arc::clone(&written) };
    let database =
        redb::Builder::new().set_cache_size(0).create_with_backend(backend).map_err(failed)?;
    let transaction = database.begin_write().map_err(failed)?;
    // Each row has a table of its own, so that redb never moves one or reads it back.
    let store = |number: usize| -> Result<(), redb::Error> {
        let row = if number < large_rows { &LARGE_ROW[..] } else { &LARGE_ROW[..SMALL_ROW_BYTES] };
        let name = format!("search-{number}");
        transaction.open_table(TableDefinition::<(), &[u8]>::new(&name))?.insert((), row)?;
        Ok(())
    };
    let mut rows = 0;
    loop {
        match store(rows) {
            Ok(()) => rows += 1,
            Err(redb::Error::Io(error)) if error.kind() == ErrorKind::FileTooLarge => break,
            Err(error) => return Err(failed(error)),
        }
    }
    Ok((rows, std::mem::take(&mut written.lock().rows)))
}

#[derive(Debug, Default)]
struct Written {
    rows: Vec<Range<u64>>,
    /// The header and the list of tables, by offset.
    others: BTreeMap<u64, Vec<u8>>,
}

/// A backend that reads the state file, records writes in memory instead of executing them, and refuses to
/// grow.
#[derive(Debug)]
struct UnchangedFile {
    file: VerifiedFile,
    written: Arc<Mutex<Written>>,
}

impl StorageBackend for UnchangedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let written = self.written.lock();
        let Some(content) = written.others.get(&offset) else { return self.file.read(offset, out) };
        out.copy_from_slice(content.get(..out.len()).ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::FileTooLarge.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut written = self.written.lock();
        if data.get(SMALL_ROW_BYTES / 2..SMALL_ROW_BYTES) == Some(&LARGE_ROW[..SMALL_ROW_BYTES / 2])
        {
            written.rows.push(offset..offset + data.len() as u64);
        } else {
            written.others.insert(offset, data.to_vec());
        }
        Ok(())
    }
}
