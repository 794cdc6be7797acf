//! What is made of files, and made again when they have changed.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use super::CertificateError;

/// What tells one content of a file from the next, also where a link leads to another file; none if there is no file.
type Stamp = Option<(i64, i64, u64, u64)>;

type Make<T> = Box<dyn Fn() -> Result<T, CertificateError> + Send + Sync>;

pub(super) struct Watched<T> {
    files: Vec<PathBuf>,
    make: Make<T>,
    /// None until it is first asked for.
    made: Mutex<Option<(Vec<Stamp>, T)>>,
}

impl<T: Clone> Watched<T> {
    pub(super) fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, CertificateError> + Send + Sync + 'static,
    ) -> Watched<T> {
        Watched { files, make: Box::new(make), made: Mutex::new(None) }
    }

    /// What the files make now, or, if they are of no use any more, what they made last.
    ///
    /// # Errors
    /// They never were of any use.
    pub(super) fn current(&self) -> Result<T, CertificateError> {
        // Before they are read: whatever changes meanwhile is seen the next time.
        let stamps = self.stamps();
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *made {
            None => {
                let value = (self.make)()?;
                *made = Some((stamps, value.clone()));
                Ok(value)
            }
            Some((known, value)) => {
                if *known != stamps {
                    *known = stamps;
                    match (self.make)() {
                        Ok(renewed) => {
                            tracing::info!(files = ?self.files, "certificates were read again");
                            *value = renewed;
                        }
                        Err(error) => tracing::error!(
                            %error,
                            "the new certificates cannot be used, and those from before still are"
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
