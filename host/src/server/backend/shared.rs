//! The state that the backends of all worker threads share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_storage::Views;

use crate::node::Node;
use crate::runtime::ComponentRegistry;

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
