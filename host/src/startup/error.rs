//! The errors of a start that come from the data directory or from the operating system.

use instar_storage::{DataDirError, REPLACE_MEMBER, StorageError};

use crate::runtime::{HostError, RuntimeError};

/// Each message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartupError {
    #[error(
        "cannot lock memory for --memory-mlock: {0}; raise the limit with `ulimit -l unlimited`, \
         or with LimitMEMLOCK=infinity in the systemd unit"
    )]
    LockMemory(std::io::Error),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "the data directory {directory} belongs to member {found:?}, but {name:?} is a different \
         member of that cluster; check --name and --data-dir"
    )]
    OtherName { directory: String, found: String, name: String },
    #[error("{0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    Storage(#[from] StorageError),
    #[error("cannot load the state: {0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    State(std::io::Error),
    #[error(
        "cannot run the state machine: {0}; check the system's limits on memory and address space"
    )]
    Machine(#[from] RuntimeError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(
        "cannot start a thread or install a signal handler: {0}; check the system's limits on \
         threads and open files"
    )]
    System(#[from] std::io::Error),
}
