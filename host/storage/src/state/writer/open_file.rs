//! The open state file: its instance of redb, and what it takes to open the file again.
//!
//! redb fixes the size of its cache when it opens a file. To change the size, the same file is opened
//! with a second instance of redb, as it would be after a crash. Old views go on reading through the first
//! instance.
//!
//! Invariant: an instance stays open until its last view is dropped. An instance that was replaced writes
//! nothing more (`revocable`).

use std::convert::Infallible;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use instar_env::mpsc::{self, Receiver, SyncSender};
use instar_env::thread;

use crate::budget::{DataFile, Purpose};
use crate::file::sync_directory;
use crate::state::file::catch_panic::GuardedDatabase;
use crate::state::file::database::{failed, open_state, reopen};
use crate::state::file::pages::DamageListener;
use crate::state::file::size::DiskUsage;
use crate::state::rows::stored::Stored;
use crate::{DiskBudget, FileOpener, StorageError, limits};

pub(crate) struct OpenFile {
    pub(crate) path: Arc<Path>,
    pub(crate) opener: FileOpener,
    pub(crate) database: Arc<GuardedDatabase>,
    /// The bounds on the size of the page cache, and its size for this file.
    cache_bounds: RangeInclusive<usize>,
    pub(crate) cache_bytes: usize,
    pub(crate) usage: Usage,
    pub(crate) disk_usage: DiskUsage,
    listener: Option<DamageListener>,
}

/// Tracks the views of a file.
pub(crate) struct Usage {
    /// Each view of the file has a clone.
    pub(crate) in_use: SyncSender<Infallible>,
    /// Disconnects when the last clone is dropped.
    unused: Receiver<Infallible>,
}

impl Usage {
    fn new() -> Self {
        let (in_use, unused) = mpsc::sync_channel(1);
        Self { in_use, unused }
    }
}

impl OpenFile {
    pub(crate) fn open(
        path: Arc<Path>,
        opener: &FileOpener,
        cache_bounds: RangeInclusive<usize>,
        budget: &DiskBudget,
    ) -> Result<Self, StorageError> {
        let cache_bytes = cache_bytes(&DiskUsage::new(&path), &cache_bounds);
        let counted = budget.opener(opener, Purpose::Essential(DataFile::State));
        Ok(Self {
            database: Arc::new(open_state(&path, &counted, cache_bytes)?),
            opener: opener.clone(),
            cache_bounds,
            cache_bytes,
            usage: Usage::new(),
            disk_usage: DiskUsage::new(&path),
            listener: None,
            path,
        })
    }

    pub(crate) fn set_listener(&mut self, listener: Option<DamageListener>) {
        self.database.pages().set_listener(listener.clone());
        self.listener = listener;
    }

    /// Renames a complete file to this one's name, and opens it.
    pub(crate) fn successor(
        &mut self,
        fresh: &Path,
        budget: &DiskBudget,
    ) -> Result<Self, StorageError> {
        fs::rename(fresh, &self.path)
            .and_then(|()| sync_directory(&self.path))
            .map_err(|error| StorageError::path(&self.path, error))?;
        let opened = Self::open(self.path.clone(), &self.opener, self.cache_bounds.clone(), budget);
        let mut next = opened.map_err(failed)?;
        next.set_listener(self.listener.clone());
        // Damage that old views find in the old file no longer affects the state.
        self.set_listener(None);
        Ok(next)
    }

    /// The size for the cache, if the file has outgrown the current one by half.
    pub(crate) fn larger_cache_bytes(&self) -> Option<usize> {
        let wanted = cache_bytes(&self.disk_usage, &self.cache_bounds);
        let next_step = self.cache_bytes.saturating_add(self.cache_bytes / 2);
        let is_due = wanted > self.cache_bytes && wanted >= next_step.min(*self.cache_bounds.end());
        is_due.then_some(wanted)
    }

    /// Opens a second instance of redb, and returns the first for `retire`.
    pub(crate) fn reopen(
        &mut self,
        cache_bytes: usize,
    ) -> Result<(Arc<GuardedDatabase>, Usage), StorageError> {
        let database = Arc::new(reopen(&self.path, &self.database, cache_bytes)?);
        self.cache_bytes = cache_bytes;
        Ok((
            std::mem::replace(&mut self.database, database),
            std::mem::replace(&mut self.usage, Usage::new()),
        ))
    }
}

fn cache_bytes(file: &DiskUsage, bounds: &RangeInclusive<usize>) -> usize {
    let wanted = file.bytes() / limits::STATE_CACHE_DIVISOR;
    usize::try_from(wanted).unwrap_or(usize::MAX).clamp(*bounds.start(), *bounds.end())
}

/// Closes a replaced database once its last view is dropped, and keeps `pinned` until then. This runs on
/// its own thread, because closing waits for the disk.
pub(crate) fn retire(
    database: Arc<GuardedDatabase>,
    Usage { in_use, unused }: Usage,
    pinned: Option<Arc<Stored>>,
) -> Result<(), StorageError> {
    drop(in_use);
    let close = move || {
        let Err(mpsc::RecvError) = unused.recv();
        drop((database, pinned));
    };
    thread::spawn("state-retired", close).map(drop).map_err(failed)
}
