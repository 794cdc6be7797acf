//! A value that is built from files, and rebuilt when they change.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use parking_lot::Mutex;

use super::CertificateError;

/// A file's modification time, size and inode, which also detects a changed symlink. `None` if it
/// is missing.
type Stamp = Option<(i64, i64, u64, u64)>;

type Build<T> = Box<dyn Fn() -> Result<T, CertificateError> + Send + Sync>;

pub(super) struct Watched<T> {
    files: Vec<PathBuf>,
    build: Build<T>,
    /// `None` until first use.
    cached: Mutex<Option<(Vec<Stamp>, T)>>,
}

impl<T: Clone> Watched<T> {
    pub(super) fn new(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T, CertificateError> + Send + Sync + 'static,
    ) -> Watched<T> {
        Watched { files, build: Box::new(build), cached: Mutex::new(None) }
    }

    /// Returns the value, rebuilt if the files changed. If the rebuild fails, returns the previous
    /// value.
    ///
    /// # Errors
    /// The value has never been built successfully.
    pub(super) fn current(&self) -> Result<T, CertificateError> {
        // Take the stamps before reading, so that a concurrent change is seen next time.
        let stamps = self.stamps();
        let mut cached = self.cached.lock();
        match &mut *cached {
            None => {
                let value = (self.build)()?;
                *cached = Some((stamps, value.clone()));
                Ok(value)
            }
            Some((known, value)) => {
                if *known != stamps {
                    *known = stamps;
                    match (self.build)() {
                        Ok(renewed) => {
                            tracing::info!(files = ?self.files, "reloaded TLS certificates");
                            *value = renewed;
                        }
                        Err(error) => tracing::error!(
                            %error,
                            "failed to reload TLS certificates; still using the previous ones"
                        ),
                    }
                }
                Ok(value.clone())
            }
        }
    }

    fn stamps(&self) -> Vec<Stamp> {
        let stamp = |path: &PathBuf| {
            let file = std::fs::metadata(path).ok()?;
            Some((file.mtime(), file.mtime_nsec(), file.size(), file.ino()))
        };
        self.files.iter().map(stamp).collect()
    }
}

impl<T> fmt::Debug for Watched<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Watched").field("files", &self.files).finish_non_exhaustive()
    }
}
