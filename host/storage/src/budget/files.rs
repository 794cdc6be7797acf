//! Wraps a member's files, so that their writes go through the disk budget.
//!
//! If a write fails for lack of space, the budget releases some space to the file system and retries the
//! write. The retry is safe because every write names its offset. A failed fsync is never retried, because
//! the kernel may already have dropped the dirty pages.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use instar_env::thread;
use parking_lot::Mutex;

use super::file_system::{self, is_full};
use super::unused::{DataFile, Unused};
use super::volume::WHOLE_RESERVE;
use super::{DiskBudget, Work, signed};
use crate::FileOpener;
use crate::file::Backend;
use crate::file::STATE_FILE;
use crate::private::create_unnamed;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The space that is released in addition to the size of a write, for file system metadata and the next
/// writes.
const EXTRA_BYTES: u64 = 64 << 10;

/// What a file is for, which decides how much of the reserve it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The log or the state. A write to these files waits for space instead of failing.
    Essential(DataFile),
    /// A snapshot from a peer, which the member needs in order to continue. Installing it frees the old
    /// state.
    Replacement,
    /// Work that can be retried later.
    Optional,
}

impl Purpose {
    /// The data file whose volume has files of this purpose.
    fn file(self) -> DataFile {
        if let Self::Essential(file) = self { file } else { DataFile::State }
    }
}

impl DiskBudget {
    /// Makes the files of an opener use this budget.
    pub fn opener(&self, opener: &FileOpener, purpose: Purpose) -> FileOpener {
        let (budget, opener) = (self.clone(), opener.clone());
        Arc::new(move |path| {
            // Creating a file needs free blocks too, on XFS.
            let file = budget.attempt(purpose, 0, &|| opener(path), &drop)?;
            let Some(volume) = budget.volume(purpose.file()) else { return Ok(file) };
            let unused = Arc::new(Mutex::new(Unused::new(file_system::allocation(path)?)));
            // A received snapshot is essential too, but becomes the state only once it is renamed.
            if let Purpose::Essential(file) = purpose
                && (file == DataFile::Log || path.ends_with(STATE_FILE))
            {
                volume.set_file(file, &unused);
            }
            Ok(Box::new(BudgetedFile { file, unused, budget: budget.clone(), purpose }))
        })
    }

    /// Runs an operation that may allocate `bytes`, until it succeeds or no space is left to release. Calls
    /// `released` with the size of each release.
    fn attempt<T>(
        &self,
        purpose: Purpose,
        bytes: u64,
        operation: &dyn Fn() -> io::Result<T>,
        released: &dyn Fn(u64),
    ) -> io::Result<T> {
        // Only the log may use the last file of the reserve, because a member cannot restart without writing
        // its vote.
        let (work, kept_files) = match purpose {
            Purpose::Essential(DataFile::Log) => (None, 0),
            Purpose::Essential(DataFile::State) => (None, 1),
            Purpose::Replacement => (Some(Work::Recover), 2),
            Purpose::Optional => (Some(Work::AddData), WHOLE_RESERVE),
        };
        let Some(volume) = self.volume(purpose.file()) else { return operation() };
        if let Some(work) = work {
            self.check_copy(work, bytes)?;
            volume.limit.fetch_sub(signed(bytes), Relaxed);
        }
        loop {
            match operation() {
                Err(error) if is_full(&error) => {
                    // Another program may just have filled the disk, and new writes must stop now.
                    self.measure();
                    let freed = volume.release(bytes + EXTRA_BYTES, kept_files)?;
                    if freed == 0 {
                        return Err(error);
                    }
                    released(freed);
                }
                done => return done,
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn release_all(&self) -> bool {
        self.0.volumes[0].release(u64::MAX, 0).unwrap() > 0
    }
}

#[derive(Debug)]
struct BudgetedFile {
    file: Box<dyn Backend>,
    unused: Arc<Mutex<Unused>>,
    budget: DiskBudget,
    purpose: Purpose,
}

impl BudgetedFile {
    /// Runs an operation that may allocate this range of the file.
    fn run(&self, range: Range<u64>, operation: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        // Allocate all of the released space to this file at once, before another program takes it. An error
        // is ignored here: without space, the operation itself fails.
        let take = |bytes: u64| {
            let end = (range.start + bytes).min(self.file.len().unwrap_or(0));
            if end > range.end {
                drop(self.unused.lock().file.allocate(range.start..end));
            }
        };
        let attempt =
            || self.budget.attempt(self.purpose, range.end - range.start, operation, &take);
        let must_wait = |error: &io::Error| is_full(error) && self.may_wait();
        let mut result = attempt();
        if let Err(error) = &result
            && must_wait(error)
        {
            tracing::error!(%error, "the disk is full and the reserve is used up; a write waits for free space");
            self.budget.0.waiting_writes.fetch_add(1, Relaxed);
            while result.as_ref().is_err_and(must_wait) {
                thread::sleep(RETRY_INTERVAL);
                result = attempt();
            }
            self.budget.0.waiting_writes.fetch_sub(1, Relaxed);
        }
        result
    }

    /// Whether a write waits for space. A write to a replaced state file must not, because that would keep
    /// the file from being closed, and closing it frees its space.
    fn may_wait(&self) -> bool {
        let is_essential = matches!(self.purpose, Purpose::Essential(_));
        is_essential && self.budget.is_running() && !self.unused.lock().is_replaced
    }
}

impl Backend for BudgetedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    /// A state file may be left longer than redb asks (`keeps_space`). When redb next opens the file, it
    /// treats the excess as free pages. Even a sparse file is not shortened, because its end may occupy space.
    fn set_len(&self, mut len: u64) -> io::Result<()> {
        if self.purpose == Purpose::Essential(DataFile::State) && self.budget.keeps_space() {
            len = len.max(self.file.len()?);
        }
        self.run(len..len, &|| self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let range = offset..offset + data.len() as u64;
        self.unused.lock().note_write(&range);
        self.run(range, &|| self.file.write(offset, data))
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }
}

/// A temporary file on the volume of the state, which grows only while there is room. It has no name, so
/// it disappears when it is closed, even after a crash.
pub struct ScratchFile {
    file: File,
    length: u64,
    budget: DiskBudget,
}

impl ScratchFile {
    pub fn create(directory: &Path, budget: &DiskBudget) -> io::Result<Self> {
        Ok(Self { file: create_unnamed(directory)?, length: 0, budget: budget.clone() })
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    /// For reading. Writes leave its position at the start.
    pub fn file(&self) -> &File {
        &self.file
    }
}

impl Write for ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let append = || self.file.write_all_at(bytes, self.length);
        self.budget.attempt(Purpose::Optional, bytes.len() as u64, &append, &drop)?;
        self.length += bytes.len() as u64;
        self.budget.0.scratch_bytes.fetch_add(bytes.len() as u64, Relaxed);
        // Threads that serve small requests may be waiting for this core.
        thread::yield_now();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        self.budget.0.scratch_bytes.fetch_sub(self.length, Relaxed);
    }
}
