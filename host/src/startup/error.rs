//! The errors of a start that come from the data directory or from the operating system.

use instar_node::open_state::OpenError;
use instar_runtime::{HostError, RuntimeError};
use instar_storage::{DataDirError, StorageError};

/// Each message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    #[error(
        "cannot lock memory for --memory-mlock: {0}; raise the limit with `ulimit -l unlimited`, \
         or with LimitMEMLOCK=infinity in the systemd unit"
    )]
    LockMemory(std::io::Error),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(
        "the data directory {directory} belongs to member {found:?}, but {name:?} is a different \
         member of that cluster; check --name and --data-dir"
    )]
    OtherName { directory: String, found: String, name: String },
    #[error(transparent)]
    Flags(#[from] instar_config::ConfigError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(
        "cannot start a thread or install a signal handler: {0}; check the system's limits on \
         threads and open files"
    )]
    System(#[from] std::io::Error),
}

impl From<DataDirError> for StartupError {
    fn from(error: DataDirError) -> Self {
        Self::Open(error.into())
    }
}

impl From<RuntimeError> for StartupError {
    fn from(error: RuntimeError) -> Self {
        Self::Open(error.into())
    }
}

impl From<StorageError> for StartupError {
    fn from(error: StorageError) -> Self {
        Self::Open(error.into())
    }
}
