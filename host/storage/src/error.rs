//! Storage errors.

use std::path::PathBuf;

use thiserror::Error;

/// A volume lacks room.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the disk of {} needs {} MiB more free space", directory.display(), missing_bytes.div_ceil(1 << 20))]
pub struct NoSpace {
    pub directory: PathBuf,
    pub missing_bytes: u64,
}

impl From<NoSpace> for std::io::Error {
    fn from(error: NoSpace) -> Self {
        Self::new(std::io::ErrorKind::StorageFull, error)
    }
}

/// Why work that holds an old view must end.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MustEnd {
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error("the member's files have reached three times --quota-backend-bytes plus 100 MiB")]
    AtBound,
}

/// A storage failure. These are never returned to clients: the member repairs `Damaged`, and stops
/// on the others.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A read or write failed, now or earlier. Check the disk and its free space, then restart.
    #[error("{file}: {reason}")]
    Io { file: String, reason: String },
    /// The file's content is invalid.
    #[error("{file} is damaged or not Instar's: {reason}")]
    Corrupt { file: String, reason: String },
    /// A later release wrote the file. It is not damaged.
    #[error("{file} has an unsupported version; start the release that wrote it")]
    Unsupported { file: String },
    /// A page of the state differs from what was written. The damage listener has been called
    /// (`State::on_damage`).
    #[error("{file} is damaged: {reason}")]
    Damaged { file: String, reason: String },
    /// A copy of the state does not fit. The state itself is unaffected.
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    /// The table is not declared.
    #[error("there is no table {0}")]
    NoTable(u32),
    /// A wrapper around the tables has stopped its reader. Storage itself never returns this.
    #[error("the read was interrupted")]
    Interrupted,
}

impl StorageError {
    pub(super) fn io(file: &str, error: impl std::fmt::Display) -> Self {
        Self::Io { file: file.to_owned(), reason: error.to_string() }
    }

    pub fn corrupt(file: &str, reason: impl std::fmt::Display) -> Self {
        Self::Corrupt { file: file.to_owned(), reason: reason.to_string() }
    }

    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    pub(super) fn path(path: &std::path::Path, error: impl std::fmt::Display) -> Self {
        Self::io(&PathBuf::from(path).display().to_string(), error)
    }
}

/// Why the header of a file is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderError {
    Invalid(&'static str),
    /// It is intact, but a later release wrote it.
    UnsupportedVersion,
}
