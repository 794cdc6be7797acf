//! Queries that each member serves from its own state, so that etcd's hash checks can compare the
//! responses.
//!
//! Such a query reads the whole state, so it runs on a blocking thread, one at a time.

use std::sync::Arc;

use bytes::Bytes;
use instar_config::logging;
use instar_env::thread::spawn_blocking;
use instar_raft::status::{LogIndices, MemberStatus, ServiceStatus};
use instar_runtime::ComponentRegistry;
use instar_storage::Views;
use tokio::sync::Mutex;

use crate::limits;

/// Runs local queries on this member.
pub struct LocalQueries {
    views: Views,
    machines: Arc<ComponentRegistry>,
    indices: Arc<LogIndices>,
    service: Arc<ServiceStatus>,
    permit: Arc<Mutex<()>>,
}

impl LocalQueries {
    pub fn new(views: Views, machines: Arc<ComponentRegistry>, status: &MemberStatus) -> Self {
        Self {
            views,
            machines,
            indices: status.indices.clone(),
            service: status.service.clone(),
            permit: Arc::default(),
        }
    }

    /// Waits briefly for `applied_index`, then queries the machine. Returns `None` if this member
    /// is out of service or the machine rejects the query, as it does for a compacted or future
    /// revision.
    pub async fn query(&self, query: Bytes, applied_index: u64) -> Option<Bytes> {
        let applied = self.indices.wait_applied(applied_index);
        // Ignore a timeout: a lagging member may still have the revision.
        drop(tokio::time::timeout(limits::PEER_PROBE_TIMEOUT, applied).await);
        let permit = self.permit.clone().lock_owned().await;
        if self.service.out_of_service().is_some() {
            return None;
        }
        let view = self.views.latest();
        let machines = self.machines.clone();
        let running = spawn_blocking(move || {
            let _permit = permit;
            machines.reader().query(&view, &query)
        });
        match running.await.ok()? {
            Ok(reply) => Some(reply.body),
            Err(error) => {
                logging::debug!(%error, "no hash to compare");
                None
            }
        }
    }
}
