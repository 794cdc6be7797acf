//! The errors that end the server process.

use instar_api::{BindError, ServeError, TokenError};
use instar_net::discovery::DiscoveryError;
use instar_net::tls::CertificateError;
use instar_node::archive::SettingsError;
use instar_node::integrity::hash_checks::InconsistentHash;
use instar_raft::RepairError;
use instar_raft::error::StartError;
use instar_storage::{REPLACE_MEMBER, StorageError};
use thiserror::Error;

use super::refusals::{JoinError, Refused};
use crate::startup::StartupError;
use crate::takeover::TakeoverError;

/// Why the server could not start, or had to exit. Each message says what to do.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error(transparent)]
    Startup(StartupError),
    #[error(transparent)]
    Archive(#[from] SettingsError),
    #[error("cannot create {0} for --ephemeral: {1}; set TMPDIR to a writable directory")]
    Temporary(std::path::PathBuf, std::io::Error),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(
        "{member:x} found data inconsistency with peers: its keys differ from those of member {peer:x} at revision \
         {revision}; compare the members with `endpoint hashkv`, and on the one that differs delete member/state.redb \
         and start it again"
    )]
    Inconsistent { member: u64, peer: u64, revision: i64 },
    #[error("{damage}; {failure}")]
    Unrepaired { damage: StorageError, failure: RepairError },
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error("member stopped after a fatal error: {0}")]
    Failed(String),
    #[error(
        "member stopped after a fatal error: it has lost its data since it joined, including its votes \
         and acknowledged entries; remove it from the cluster and add it as a new member. If it was \
         restored from a backup, another member still has the old data: restore all members, with a \
         new --initial-cluster-token"
    )]
    Disowned,
    #[error(
        "member stopped after a fatal error: its raft log lacks entry {0}, which it has acknowledged to \
         the leader: the data directory is an older copy, or the disk has lost writes; {REPLACE_MEMBER}"
    )]
    LostEntry(u64),
    #[error("this member has writes that the cluster has lost")]
    HasLostWrites { leader_committed: u64 },
    #[error(
        "this member has writes that the cluster has lost, and cannot save them: {0}; its files are \
         unchanged, so free space for a backup, and start it again"
    )]
    LostWritesNotSaved(instar_node::backup::SnapshotError),
    #[error(
        "this member has saved writes that the cluster has lost, but has no new state yet: {0}"
    )]
    NotReplaced(RepairError),
    #[error("this member was admitted, but has received nothing from the cluster")]
    NeverJoined,
    #[error(transparent)]
    Refused(#[from] Refused),
}

impl<E> From<E> for ServerError
where
    StartupError: From<E>,
{
    fn from(error: E) -> Self {
        Self::Startup(error.into())
    }
}

impl From<InconsistentHash> for ServerError {
    fn from(InconsistentHash { member, peer, revision }: InconsistentHash) -> Self {
        Self::Inconsistent { member, peer, revision }
    }
}
