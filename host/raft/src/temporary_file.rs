//! A snapshot file that is deleted when it is dropped.

use std::io;
use std::path::{Path, PathBuf};

/// Deletes its file when dropped.
#[derive(Debug)]
pub struct TemporaryFile(PathBuf);

impl TemporaryFile {
    /// Takes ownership of the file at `path`, which need not exist yet.
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The space is released when the last descriptor is closed, which can take a second per
        // gigabyte. The Raft and apply threads must not wait for that.
        let last_descriptor = std::fs::File::open(&self.0);
        if let Err(error) = std::fs::remove_file(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(file = %self.0.display(), error = %error, "cannot remove a temporary snapshot");
        }
        if let Ok(file) = last_descriptor {
            // Without a thread, the file is closed here.
            drop(instar_env::thread::spawn("delete", move || drop(file)));
        }
    }
}
