//! Files whose writes use the budget.
//!
//! A write that the file system refuses for lack of space is repeated after space was released. That is
//! safe because it names its offset. A failed fsync is never repeated.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use instar_env::thread;
use redb::StorageBackend;

use super::file_system::{self, is_full};
use super::{Account, DataFile, DiskBudget, PageMap, signed};
use crate::FileOpener;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Released beyond the size of a write, for the file system's own records. Other programs may take it.
const EXTRA_BYTES: u64 = 16 << 10;

/// What a file is for, which decides how much of the reserve it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Its writes wait for space.
    Essential(DataFile),
    /// A state from a peer, without which the member cannot go on. Installing it frees the old one.
    Replacement,
    /// Work that can be retried later.
    Optional,
}

impl Purpose {
    /// The part of the reserve that it must leave. The last is for the log, because a start stores a vote.
    pub(super) fn kept_bytes(self, account: &Account) -> u64 {
        match self {
            Self::Essential(DataFile::Log) => 0,
            Self::Essential(DataFile::State) => account.volume.margin_bytes() / 8,
            Self::Replacement => account.volume.margin_bytes() / 4,
            Self::Optional => u64::MAX,
        }
    }
}

impl DiskBudget {
    /// Makes the files of an opener use this budget.
    pub fn opener(&self, opener: &FileOpener, purpose: Purpose) -> FileOpener {
        let budget = self.clone();
        let opener = opener.clone();
        Arc::new(move |path| {
            let file = opener(path)?;
            Ok(Box::new(BudgetedFile { file, budget: budget.clone(), purpose, map: None }))
        })
    }

    /// Opens the log or the state, in place of any earlier one. The caller tells the map which pages it
    /// no longer needs. An unlimited budget has no map.
    pub(crate) fn open_data_file(
        &self,
        opener: &FileOpener,
        path: &Path,
        kind: DataFile,
    ) -> io::Result<(Box<dyn StorageBackend>, Option<Arc<PageMap>>)> {
        let file = opener(path)?;
        let Some(account) = self.account(kind) else { return Ok((file, None)) };
        let map = Arc::new(PageMap::new(file_system::allocation(path)?, file.len()?));
        account.volume.set_map(kind, &map);
        let purpose = Purpose::Essential(kind);
        let file = BudgetedFile { file, budget: self.clone(), purpose, map: Some(map.clone()) };
        Ok((Box::new(file), Some(map)))
    }

    /// Runs an operation that may allocate `bytes`, until it succeeds or no space is left to release.
    fn attempt(
        &self,
        purpose: Purpose,
        bytes: u64,
        operation: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let file = if let Purpose::Essential(file) = purpose { file } else { DataFile::State };
        let Some(account) = self.account(file) else { return operation() };
        if purpose != Purpose::Essential(file) {
            self.check_copy(purpose, bytes)?;
            account.limit.fetch_sub(signed(bytes), Relaxed);
        }
        let mut space = None;
        loop {
            match operation() {
                Err(error) if is_full(&error) => {
                    space = account.volume.note_refusal(space)?;
                    // Another program may just have filled the disk, and new writes must stop now.
                    self.measure();
                    if !account.volume.release(bytes + EXTRA_BYTES, purpose.kept_bytes(account))? {
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }

    /// Returns all reusable pages to the file system.
    #[cfg(test)]
    pub(crate) fn release_all(&self) -> bool {
        self.0.accounts[0].volume.release(u64::MAX, u64::MAX).unwrap()
    }
}

#[derive(Debug)]
struct BudgetedFile {
    file: Box<dyn StorageBackend>,
    budget: DiskBudget,
    purpose: Purpose,
    map: Option<Arc<PageMap>>,
}

impl BudgetedFile {
    fn run(&self, bytes: u64, operation: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let attempt = || self.budget.attempt(self.purpose, bytes, operation);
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

    /// A state file that was replaced must not wait, because closing it is what frees space.
    fn may_wait(&self) -> bool {
        let Purpose::Essential(kind) = self.purpose else { return false };
        let current = self.budget.account(kind).and_then(|account| account.volume.map(kind));
        let is_replaced = matches!((&self.map, &current), (Some(a), Some(b)) if !Arc::ptr_eq(a, b));
        self.budget.is_running() && !is_replaced
    }
}

impl StorageBackend for BudgetedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.run(0, &|| self.file.set_len(len))?;
        if let Some(map) = &self.map {
            map.set_unused(len..u64::MAX);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if let Some(map) = &self.map {
            map.set_in_use(offset..offset + data.len() as u64);
        }
        self.run(data.len() as u64, &|| self.file.write(offset, data))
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
        Ok(Self { file: tempfile::tempfile_in(directory)?, length: 0, budget: budget.clone() })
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
        self.budget.attempt(Purpose::Optional, bytes.len() as u64, &append)?;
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
