//! Live queries: a watch of one key under a mount delivers the query's current result, and then each
//! result that differs.
//!
//! ```text
//! apply thread ── a change in the read set ──> the query's evaluator ──> SharedQuery::latest
//!                                                                          └─> each watcher ──> its outbox
//! ```
//!
//! This file has the live queries of one stream, and `watcher` has one of them. They run in the
//! stream's task, in parallel with its requests.
//!
//! Invariants:
//! - A watcher's first result is linearizable, so a client that resumes on another member never gets
//!   an older result than it had. The start revision is ignored.
//! - Nothing is queued for a client that does not read. That client gets the latest result later.
//!
//! A shared run is scheduled like a read of the client that has watched longest. Each watcher also runs the query once
//! when it is created. One stream may use half of the member's capacity for live queries that other streams leave free.
//! A read set holds up to 128 ranges of keys, and 128 of rows. Beyond that, neighbouring ranges are merged, so the
//! query also runs after some unrelated changes.

mod watcher;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use instar_apply::{Evaluation, Mount};
use instar_node::watch::{WatchRequest, WatchStream, WatcherKey};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use self::watcher::{LiveWatcher, StreamContext, longer};
use crate::backend::ProcedureBackend;
use crate::context::Service;
use crate::grpc::status::Status;
use crate::identity::{Caller, Principal};
use crate::limits;

/// The mount whose query a request watches. `None` for an ordinary watch.
pub(super) fn mount_of<C: ProcedureBackend>(
    service: &Service<C>,
    request: &WatchRequest,
) -> Option<Mount> {
    if !request.range_end.is_empty() || request.no_put {
        return None;
    }
    service.backend.mount_of(&request.key)
}

/// The live queries of one stream. Until there is one, this allocates nothing.
pub(super) struct LiveQueries<'a, C> {
    service: &'a Service<C>,
    caller: Caller<'a>,
    stream: &'a WatchStream<'a>,
    /// Who has created the stream's last ordinary watcher. The token may have expired since.
    principal: Mutex<Principal>,
    running: Mutex<Option<Running<'a, C>>>,
}

struct Running<'a, C> {
    context: Arc<StreamContext<'a, C>>,
    progress_requested: Arc<Notify>,
    futures: FuturesUnordered<BoxFuture<'a, ()>>,
}

/// Responds to progress requests that wait for live queries. A query may become current on another
/// thread, without a new result that would wake this stream, so this polls.
async fn retry_progress(stream: &WatchStream<'_>, requested: Arc<Notify>) {
    loop {
        requested.notified().await;
        let mut pause = Duration::ZERO;
        while stream.retry_progress() {
            pause = longer(pause);
            if timeout(pause, requested.notified()).await.is_ok() {
                pause = Duration::ZERO;
            }
        }
    }
}

impl<'a, C: ProcedureBackend> LiveQueries<'a, C> {
    pub(super) fn new(
        service: &'a Service<C>,
        caller: Caller<'a>,
        stream: &'a WatchStream<'a>,
    ) -> Self {
        LiveQueries {
            service,
            caller,
            stream,
            principal: Mutex::default(),
            running: Mutex::default(),
        }
    }

    /// Runs the live queries, and never returns. Poll this after the stream's other work, which may
    /// have added a query or made room in the outbox.
    pub(super) async fn run<T>(&self) -> T {
        poll_fn(|cx| {
            if let Some(Running { context, futures, .. }) = &mut *self.running.lock() {
                context.announce_room();
                while let Poll::Ready(Some(())) = futures.poll_next_unpin(cx) {}
            }
            Poll::Pending
        })
        .await
    }

    /// Call it after each progress request.
    pub(super) fn note_progress_request(&self) {
        if let Some(running) = &*self.running.lock() {
            running.progress_requested.notify_one();
        }
    }

    /// Call it for each ordinary watcher, which may become a live query later.
    pub(super) fn note_watcher(&self, principal: Principal) {
        *self.principal.lock() = principal;
    }

    /// Creates the watcher of a live query.
    ///
    /// etcd's Go client reports why a watcher was not created, but not why one was cancelled. So the
    /// query runs once before the watcher is created, unless that would hold up the stream's requests.
    pub(super) async fn create(
        &self,
        request: WatchRequest,
        mount: Mount,
        principal: Principal,
    ) -> Result<(), Status> {
        let context = self.with_running(|running| running.context.clone());
        let watcher = LiveWatcher::new(context, &request.key, mount, principal)?;
        let mut first = None;
        if self.service.backend.raft_status().leader != 0 {
            first =
                timeout(limits::LIVE_QUERY_CREATION, watcher.evaluate()).await.ok().transpose()?;
        }
        first.iter().try_for_each(|first| watcher.check_size(first))?;
        let request = WatchRequest { key: watcher.name(), start_revision: 0, ..request };
        if let Some(number) = self.stream.create(&request) {
            self.start(number, watcher, first);
        }
        Ok(())
    }

    /// Makes an ordinary watcher a live query, because a module was mounted above its key.
    pub(super) fn convert(&self, number: WatcherKey, key: Bytes) {
        let Some(mount) = self.service.backend.mount_of(&key) else { return };
        let context = self.with_running(|running| running.context.clone());
        let principal = self.principal.lock().clone();
        match LiveWatcher::new(context, &key, mount, principal) {
            Ok(watcher) => self.start(number, watcher, None),
            Err(status) => self.stream.end(number, status.to_string()),
        }
    }

    fn start(&self, number: WatcherKey, watcher: LiveWatcher<'a, C>, first: Option<Evaluation>) {
        let stream = self.stream;
        let Some(removed) = stream.make_live(number, watcher.delivery.clone()) else { return };
        let run = async move {
            tokio::select! {
                biased;
                _ = removed => {}
                Err(status) = watcher.run(number, first) => stream.end(number, status.to_string()),
            }
        };
        self.with_running(|running| running.futures.push(run.boxed()));
        // A request from before the first live query may now wait for that query.
        self.note_progress_request();
    }

    fn with_running<T>(&self, work: impl FnOnce(&mut Running<'a, C>) -> T) -> T {
        let LiveQueries { service, caller, stream, .. } = *self;
        work(self.running.lock().get_or_insert_with(|| {
            let progress_requested = Arc::<Notify>::default();
            let retry = retry_progress(stream, progress_requested.clone()).boxed();
            let context = Arc::new(StreamContext::new(service, caller, stream));
            Running { context, progress_requested, futures: [retry].into_iter().collect() }
        }))
    }
}
