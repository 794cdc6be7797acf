//! The state files of snapshots that have not fully arrived: at most one for each source.
//!
//! Such a file survives a broken connection and a restart, so that its transfer can resume. It is removed
//! when any transfer completes, when its source no longer keeps the snapshot, or when its space is needed.
//!
//! Invariant: only the holder of a [`Partial`] opens, renames or removes its file.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use instar_env::thread::spawn_blocking;
use instar_storage::budget::DataFile;
use instar_storage::snapshot::{PARTIAL_EXTENSION, Progress};
use instar_storage::{DiskBudget, files};
use parking_lot::Mutex;
use proto::instar::peer as pb;
use tokio::sync::OwnedMutexGuard;

use super::error::SnapshotError;
use crate::limits;
use crate::temporary_file::TemporaryFile;

/// How long `discard` waits for a file. A transfer that was just cancelled must close it first.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Makes the names of complete files unique within this process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// The lock of a file, and the time of its last use.
type Slot = Arc<tokio::sync::Mutex<Instant>>;

pub struct Partials {
    directory: PathBuf,
    slots: Mutex<BTreeMap<u64, Slot>>,
}

impl Partials {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, slots: Mutex::default() }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Waits until no other transfer from this source uses its file.
    pub async fn claim(&self, source_id: u64) -> Partial {
        let last_use = self.slot(source_id).lock_owned().await;
        Partial { source_id, path: self.path(source_id), last_use }
    }

    /// The sources that have a file, with the largest file first.
    pub async fn source_ids(&self) -> Vec<u64> {
        let directory = self.directory.clone();
        let listed = spawn_blocking(move || list(&directory)).await;
        listed.unwrap_or_else(|error| Err(error.into())).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the partly received snapshots");
            Vec::new()
        })
    }

    /// Removes the files that no transfer has used for `idle_time`.
    pub async fn discard(&self, idle_time: Duration) {
        for source_id in self.source_ids().await {
            let locking = tokio::time::timeout(CLOSE_WAIT, self.slot(source_id).lock_owned());
            if let Ok(last_use) = locking.await
                && last_use.elapsed() >= idle_time
            {
                let partial = Partial { source_id, path: self.path(source_id), last_use };
                let removed = spawn_blocking(move || partial.remove()).await;
                if let Err(error) = removed.unwrap_or_else(|error| Err(error.into())) {
                    tracing::warn!(%error, "cannot remove a partly received snapshot");
                }
            }
        }
    }

    /// Removes abandoned files until the runtime stops. On a nearly full disk, that happens sooner.
    pub async fn expire(self: Arc<Self>, budget: DiskBudget) {
        loop {
            let is_low = budget.is_low();
            self.discard(if is_low {
                limits::TRANSFER_STALL
            } else {
                limits::SNAPSHOT_RESUME_WAIT
            })
            .await;
            tokio::time::sleep(limits::TRANSFER_STALL).await;
        }
    }

    fn slot(&self, source_id: u64) -> Slot {
        let new = || Arc::new(Instant::now().into());
        self.slots.lock().entry(source_id).or_insert_with(new).clone()
    }

    fn path(&self, source_id: u64) -> PathBuf {
        self.directory.join(format!("{source_id:x}.{PARTIAL_EXTENSION}"))
    }
}

fn list(directory: &Path) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        if path.extension().is_some_and(|it| it == PARTIAL_EXTENSION)
            && let Ok(source_id) = u64::from_str_radix(stem, 16)
        {
            match path.metadata() {
                Ok(metadata) => found.push((Reverse(metadata.len()), source_id)),
                // Its transfer has just ended.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, source_id)| source_id).collect())
}

/// The exclusive use of one source's file, which need not exist.
pub struct Partial {
    source_id: u64,
    path: PathBuf,
    last_use: OwnedMutexGuard<Instant>,
}

impl Partial {
    pub fn source_id(&self) -> u64 {
        self.source_id
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads what the source must know to continue the file. A file that cannot be read, as after a power
    /// loss while it was created, is replaced by the next transfer.
    pub async fn resume_request(
        self,
        budget: &DiskBudget,
    ) -> Result<(Self, pb::ResumeSnapshot), SnapshotError> {
        let mut request = pb::ResumeSnapshot {
            room_bytes: budget.room_for(DataFile::State),
            ..Default::default()
        };
        let reading = spawn_blocking(move || {
            match Progress::of(&self.path, &files()) {
                Ok(Some(progress)) => {
                    request.snapshot_id = progress.snapshot_id;
                    request.position = progress.position.encode().into();
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "cannot resume a partly received snapshot"),
            }
            (self, request)
        });
        Ok(reading.await?)
    }

    /// Blocks until the file's space is free.
    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Gives the complete file a name of its own, because another transfer may begin before it is installed.
    pub fn complete(self) -> io::Result<TemporaryFile> {
        let name = format!("{}.received", NEXT_FILE.fetch_add(1, Ordering::Relaxed));
        let file = TemporaryFile::new(self.path.with_file_name(name));
        fs::rename(&self.path, file.path())?;
        Ok(file)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        *self.last_use = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_files_that_are_idle_and_not_in_use_are_discarded() {
        let directory = tempfile::tempdir().expect("a directory");
        let partials = Partials::new(directory.path().to_owned());
        for (source_id, content) in [(0xa, "short"), (0xb, "the longer one")] {
            fs::write(partials.claim(source_id).await.path(), content).expect("a file");
        }
        fs::write(directory.path().join("0.received"), "complete").expect("a file");
        partials.discard(Duration::MAX).await;
        assert_eq!(partials.source_ids().await, [0xb, 0xa]);

        let in_use = partials.claim(0xa).await;
        partials.discard(Duration::ZERO).await;
        assert_eq!(partials.source_ids().await, [0xa]);
        let (_, request) = in_use.resume_request(&DiskBudget::default()).await.expect("a request");
        assert_eq!(request.snapshot_id, 0, "a file that is not a state is not continued");
        assert!(directory.path().join("0.received").exists());
    }
}
