//! Finds the free pages of the state file, so that they count as room while the disk is short of space.
//!
//! redb has no call that lists them, and may write to the unallocated end of its file before it reuses them. So a
//! second instance of redb opens the file as it would after a crash, and stores rows until the file would have to
//! grow. Nothing that it writes reaches the file. Each page that it would have overwritten is free.
//!
//! Invariants:
//! - The search runs only at a checkpoint that is on disk, while no view reads an earlier one (see `cache`).
//! - It takes at most `1 / PAUSE_FACTOR` of the time.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_env::thread;
use parking_lot::Mutex;
use redb::{StorageBackend, TableDefinition};

use super::State;
use super::database::failed;
use super::pages::VerifiedFile;
use crate::StorageError;
use crate::budget::{DataFile, Level};

const PAUSE_FACTOR: u32 = 8;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Free pages are found in runs of this size. redb itself fills the shorter runs first.
const RUN_BYTES: u64 = 64 << 10;
/// A row that takes one run.
static ROW: [u8; 3 * RUN_BYTES as usize / 4] = [0; _];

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
        (budget.level(DataFile::State) >= Level::Low || budget.has_refused_work())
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
        // The write of the checkpoint may wait for space, and this thread must not.
        while self.database.file().is_busy() {
            if self.budget.has_waiting_writes() || self.failure().is_some() {
                return Ok(false);
            }
            thread::sleep(DISK_POLL_INTERVAL);
        }
        let started = Instant::now();
        self.unless_failed(|state| {
            let file = state.database.pages();
            let runs = free_runs(file)?.into_iter().map(|offset| offset..offset + RUN_BYTES);
            state.budget.set_free_pages(file.len().map_err(failed)?, runs.collect()).map_err(failed)
        })?;
        self.last_search = Some(Search {
            changed_bytes: self.changed_bytes(),
            pinned_bytes: self.budget.pins().pinned_bytes(),
            next_at: started + started.elapsed() * PAUSE_FACTOR,
        });
        Ok(true)
    }
}

/// The offsets of the free runs.
fn free_runs(file: &VerifiedFile) -> Result<Vec<u64>, StorageError> {
    let written = Arc::default();
    let backend = UnchangedFile { file: file.clone(), written: Arc::clone(&written) };
    let database =
        redb::Builder::new().set_cache_size(0).create_with_backend(backend).map_err(failed)?;
    let transaction = database.begin_write().map_err(failed)?;
    // Each row has a table of its own, so that redb never reads one back.
    let store = |number: u64| -> Result<(), redb::Error> {
        let name = format!("search-{number}");
        transaction.open_table(TableDefinition::<(), &[u8]>::new(&name))?.insert((), &ROW[..])?;
        Ok(())
    };
    match (0..).find_map(|number| store(number).err()) {
        Some(redb::Error::Io(error)) if error.kind() == ErrorKind::FileTooLarge => {}
        other => other.map_or(Ok(()), |error| Err(failed(error)))?,
    }
    let written = written.lock();
    Ok(written.iter().filter(|(_, content)| content.is_none()).map(|(offset, _)| *offset).collect())
}

/// Reads the state file, keeps writes to itself, and refuses to grow.
#[derive(Debug)]
struct UnchangedFile {
    file: VerifiedFile,
    /// By offset. The content of a run is not kept.
    written: Arc<Mutex<BTreeMap<u64, Option<Vec<u8>>>>>,
}

impl StorageBackend for UnchangedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let Some(content) = self.written.lock().get(&offset).cloned() else {
            return self.file.read(offset, out);
        };
        out.copy_from_slice(
            content.as_deref().and_then(|it| it.get(..out.len())).ok_or(ErrorKind::NotFound)?,
        );
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::FileTooLarge.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.written.lock().insert(offset, (data.len() as u64 != RUN_BYTES).then(|| data.to_vec()));
        Ok(())
    }
}
