//! The errors that end the server process.

use instar_archive::StoreError;
use instar_archive::envelope::KeyError;
use instar_net::discovery::DiscoveryError;
use instar_net::tls::CertificateError;
use instar_storage::{DataDirError, REPLACE_MEMBER, StorageError};
use thiserror::Error;

use super::takeover_error::TakeoverError;
use crate::api::{BindError, ServeError, TokenError};
use crate::node::integrity::hash_checks::InconsistentHash;
use crate::raft::error::StartError;
use crate::raft::{JoinError, RepairError};
use crate::runtime::RuntimeError;

/// Why the server could not start, or had to exit. Each message says what to do.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error(
        "cannot lock memory for --memory-mlock: {0}; raise the limit with `ulimit -l unlimited`, \
         or with LimitMEMLOCK=infinity in the systemd unit"
    )]
    LockMemory(std::io::Error),
    #[error("cannot create {0} for --ephemeral: {1}; set TMPDIR to a writable directory")]
    Temporary(std::path::PathBuf, std::io::Error),
    #[error("--archive-url: {0}")]
    ArchiveStore(#[from] StoreError),
    #[error("--archive-recipient: {0}")]
    ArchiveKey(#[from] KeyError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "the data directory {directory} belongs to member {found:?}, but {name:?} is a different \
         member of that cluster; check --name and --data-dir"
    )]
    OtherName { directory: String, found: String, name: String },
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    Storage(#[from] StorageError),
    #[error("cannot load the state: {0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    State(std::io::Error),
    #[error(
        "{member:x} found data inconsistency with peers: its keys differ from those of member {peer:x} at revision \
         {revision}; compare the members with `endpoint hashkv`, and on the one that differs delete member/state.redb \
         and start it again"
    )]
    Inconsistent { member: u64, peer: u64, revision: i64 },
    #[error("{damage}; {failure}")]
    Unrepaired { damage: StorageError, failure: RepairError },
    #[error(
        "cannot run the state machine: {0}; check the system's limits on memory and address space"
    )]
    Machine(#[from] RuntimeError),
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error(
        "cannot start a thread or install a signal handler: {0}; check the system's limits on \
         threads and open files"
    )]
    System(#[from] std::io::Error),
    #[error("member stopped after a fatal error: {0}")]
    Failed(String),
}

impl From<InconsistentHash> for ServerError {
    fn from(InconsistentHash { member, peer, revision }: InconsistentHash) -> Self {
        Self::Inconsistent { member, peer, revision }
    }
}
