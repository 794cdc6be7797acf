//! When this member last sent a backup: the modification time of a file.
//!
//! A member that has sent none counts from its first start, so a new member raises no false alert. Its
//! file is empty.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use instar_storage::create_private;
use parking_lot::Mutex;

const FILE: &str = "last-backup";

#[derive(Debug)]
pub struct LastBackup {
    path: PathBuf,
    at: Mutex<SystemTime>,
    has_sent: AtomicBool,
}

impl LastBackup {
    /// `directory` holds the member's files.
    pub fn open(directory: &Path) -> Self {
        let (path, now) = (directory.join(FILE), SystemTime::now());
        let recorded = path.metadata().and_then(|file| file.modified());
        let has_sent = path.metadata().is_ok_and(|file| file.len() > 0).into();
        let last = Self { path, at: Mutex::new(now), has_sent };
        match recorded {
            Ok(at) if at <= now => *last.at.lock() = at,
            // A time in the future would hide a lack of backups until then.
            Ok(_) => last.write(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => last.write(),
            Err(error) => tracing::warn!(%error, "cannot read the time of the last backup"),
        }
        last
    }

    /// Blocks on the disk.
    pub fn record(&self) {
        self.has_sent.store(true, Ordering::Relaxed);
        self.write();
    }

    pub fn has_sent(&self) -> bool {
        self.has_sent.load(Ordering::Relaxed)
    }

    fn write(&self) {
        let now = SystemTime::now();
        *self.at.lock() = now;
        let content = if self.has_sent() { "sent\n" } else { "" };
        let written = create_private(&self.path).and_then(|mut file| {
            file.write_all(content.as_bytes()).and_then(|()| file.set_modified(now))
        });
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record the time of the last backup");
        }
    }

    pub fn age(&self) -> Duration {
        self.at.lock().elapsed().unwrap_or_default()
    }
}
