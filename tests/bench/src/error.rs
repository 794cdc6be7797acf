//! Errors that abort the benchmark or one of its runs.

use std::path::PathBuf;

use super::grpc::CallError;
use tests::etcd::EtcdError;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// etcd could not be built or found. `--program instar` works without it.
    #[error("etcd is not available: {0}")]
    Etcd(#[from] EtcdError),
    /// The binary to measure does not exist.
    #[error("{label} not found at {}; build it first (`cargo build --release`)", .path.display())]
    NoBinary { label: String, path: PathBuf },
    /// The data directory is in memory.
    #[error("{} is on {kind}, where fsync is a no-op; set --data-dir to a disk", .path.display())]
    NoDisk { path: PathBuf, kind: String },
    /// An I/O operation of the benchmark itself failed.
    #[error("cannot {what}: {source}")]
    Io { what: String, source: std::io::Error },
    /// A member exited or never responded. `log` is the tail of its log.
    #[error("{label} {what}; its log ends with:\n{log}")]
    Member { label: String, what: String, log: String },
    /// A connection failed, or a response was wrong.
    #[error("{0}")]
    Load(String),
}

impl From<CallError> for BenchError {
    fn from(error: CallError) -> Self {
        Self::Load(error.to_string())
    }
}

impl BenchError {
    /// Wraps an I/O error with what was being done, as in "cannot {what}".
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}
