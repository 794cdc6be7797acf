//! When this member last sent a backup: the modification time of an empty file.
//!
//! A member that has sent none counts from its first start, so a new member raises no false alert.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use instar_storage::create_private;
use parking_lot::Mutex;

const FILE: &str = "last-backup";

pub struct LastBackup {
    path: PathBuf,
    at: Mutex<SystemTime>,
}

impl LastBackup {
    /// `directory` holds the member's files.
    pub fn open(directory: &Path) -> Self {
        let (path, now) = (directory.join(FILE), SystemTime::now());
        let recorded = path.metadata().and_then(|file| file.modified());
        let last = Self { path, at: Mutex::new(now) };
        match recorded {
            Ok(at) if at <= now => *last.at.lock() = at,
            // A time in the future would hide a lack of backups until then.
            Ok(_) => last.record(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => last.record(),
            Err(error) => tracing::warn!(%error, "cannot read the time of the last backup"),
        }
        last
    }

    /// Blocks on the disk.
    pub fn record(&self) {
        let now = SystemTime::now();
        *self.at.lock() = now;
        if let Err(error) = create_private(&self.path).and_then(|file| file.set_modified(now)) {
            tracing::warn!(%error, "cannot record the time of the last backup");
        }
    }

    pub fn age(&self) -> Duration {
        self.at.lock().elapsed().unwrap_or_default()
    }
}
