//! The state with which one worker thread serves its clients.

use std::sync::Arc;

use instar_apply::Handle;
use instar_config::Caches;
use instar_node::lease::LeaseClient;
use instar_node::watch::{Hub, PageCache, PreviousCache};
use instar_runtime::ActiveQuerier;
use parking_lot::Mutex;

use super::query_pool::QueryPool;
use crate::admin::shared::Shared;
use crate::backend::{Priority, RequestError};
use crate::limits;

/// The backend of one client worker thread.
pub struct NodeBackend {
    pub(super) shared: Shared,
    pub(super) handle: Arc<Handle>,
    /// A warm instance. Only this worker's thread uses it, so the lock is never contended.
    reader: Mutex<ActiveQuerier>,
    pub(super) query_pool: Arc<QueryPool>,
    /// The threads that run scans at `Priority::Low`.
    pub(super) scan_pool: Arc<QueryPool>,
    pub(super) module_pool: Arc<QueryPool>,
    pub(super) leases: LeaseClient,
    pub(super) watches: Hub,
    pub(super) previous_values: Arc<PreviousCache>,
    pub(super) memory_limit_bytes: Option<u64>,
}

impl NodeBackend {
    /// Creates one backend per worker thread. They share the query threads and the caches of
    /// watches, and divide the budget for unsent events.
    pub fn for_all_workers(
        shared: &Shared,
        caches: &Caches,
        leases: impl Fn() -> LeaseClient,
    ) -> std::io::Result<Vec<Arc<Self>>> {
        let handle_count = shared.node.handle_count();
        let pool =
            |name, threads, priority| QueryPool::start(&shared.machines, name, threads, priority);
        let query_pool = pool("query", shared.scheduler.read_threads(), Priority::Normal)?;
        let scan_pool = pool("scan", limits::BROWSE_SCAN_THREADS, Priority::Low)?;
        let module_pool = pool("module-query", limits::MODULE_QUERIES, Priority::Low)?;
        shared.node.feed.limit_queues(caches.message_bytes());
        let pages = Arc::<PageCache>::default();
        let watch_cache_bytes = caches.watch_bytes();
        let previous_bytes = watch_cache_bytes / limits::WATCH_PREVIOUS_DIVISOR;
        let previous_values = Arc::new(PreviousCache::new(previous_bytes));
        let backend = |(number, handle)| {
            Arc::new(NodeBackend {
                watches: Hub::new(shared.node.feed.clone(), number, pages.clone())
                    .with_recent_bytes(watch_cache_bytes - previous_bytes)
                    .with_queue_bytes(caches.message_bytes() / handle_count),
                previous_values: previous_values.clone(),
                memory_limit_bytes: caches.memory_bytes(),
                shared: shared.clone(),
                handle,
                reader: Mutex::new(shared.machines.reader()),
                query_pool: query_pool.clone(),
                scan_pool: scan_pool.clone(),
                module_pool: module_pool.clone(),
                leases: leases(),
            })
        };
        Ok((0..handle_count)
            .filter_map(|number| Some((number, shared.node.handle(number)?)))
            .map(backend)
            .collect())
    }

    pub(super) fn with_reader<T>(&self, work: impl FnOnce(&mut ActiveQuerier) -> T) -> T {
        work(&mut self.reader.lock())
    }

    /// Lets watchers become live queries when a module is mounted above their key. A client may start
    /// before the module is installed, or watch on a member that has not applied the mount yet.
    pub(super) async fn announce_mounts(&self) {
        let modules = self.shared.node.waiters.subscribe_to(Arc::default());
        let mut known = Arc::default();
        loop {
            let mounts = self.shared.node.mounts.load_full();
            if mounts != known {
                self.watches.announce_mounts(|key| mounts.find(key).is_some());
                known = mounts;
            }
            modules.changed().await;
        }
    }

    /// Fails while this member is out of service.
    pub(super) fn check_service(&self) -> Result<(), RequestError> {
        self.shared.node.status.service.out_of_service().map_or(Ok(()), |why| Err(why.into()))
    }
}
