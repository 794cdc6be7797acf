//! Why a step of an upgrade, or a request about one, has failed.

use instar_raft::error::ProposeError;
use instar_runtime::{QueryError, Rejection, RuntimeError};
use instar_storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("the upgrade cannot be finalised: {0}")]
    Members(String),
    #[error(
        "this request is available once the cluster has left the rules of an earlier release, which \
         waits for {0}"
    )]
    Earlier(String),
    #[error("{}", .0.message)]
    Rejected(Rejection),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot compile a standard module: {0}")]
    Compile(#[from] RuntimeError),
    #[error("cannot check the settings of a standard module: {0}")]
    Check(#[from] QueryError),
    #[error("this member is stopping")]
    Stopping,
}
