//! The state that the backends of all worker threads share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_storage::{StorageError, Views};

use crate::api::RequestError;
use crate::node::Node;
use crate::runtime::{CallError, ComponentRegistry, LocalFailure, QueryError};

#[derive(Clone)]
pub struct Shared {
    pub node: Arc<Node>,
    pub views: Views,
    pub machines: Arc<ComponentRegistry>,
    /// The directory with the member's data files.
    pub files: PathBuf,
    /// Holds a client's snapshot while it is sent.
    pub snapshot_directory: PathBuf,
    pub max_txn_ops: u32,
    pub request_timeout: Duration,
}

impl Shared {
    /// Converts a query error. After a storage error the member stops, or goes out of service until
    /// it is repaired.
    pub(super) fn query_error(&self, error: QueryError) -> RequestError {
        match error {
            QueryError::Rejected(rejection) => RequestError::Rejected(rejection),
            QueryError::Failed(CallError::Local(LocalFailure::Storage(error))) => {
                self.storage_error(&error)
            }
            other => RequestError::Unavailable(other.to_string()),
        }
    }

    pub(super) fn storage_error(&self, error: &StorageError) -> RequestError {
        self.node.status.storage_failed(error);
        match error.is_damage() {
            true => RequestError::Unavailable(error.to_string()),
            false => RequestError::Stopped,
        }
    }
}
