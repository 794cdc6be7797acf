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
//! - A progress notification comes after the results of all changes that were applied when it was due.
//! - Nothing is queued for a client that does not read. That client gets the latest result later.

mod watcher;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use instar_apply::{Evaluation, Mount};
use instar_node::watch::{WatchRequest, WatchStream, WatcherKey};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use self::watcher::{LiveWatcher, StreamContext};
use crate::backend::ProcedureBackend;
use crate::context::Service;
use crate::grpc::status::Status;
use crate::identity::{self, Caller, Principal};
use crate::limits;

/// The mount whose query a request watches. `None` for an ordinary watch. A former mount counts, so
/// that a client which watches again learns why its watch has ended.
pub(super) fn mount_of<C: ProcedureBackend>(
    service: &Service<C>,
    request: &WatchRequest,
) -> Option<Mount> {
    if !request.range_end.is_empty() || request.no_put {
        return None;
    }
    let backend = &service.backend;
    backend.mount_of(&request.key).or_else(|| backend.former_mount_of(&request.key))
}

/// The live queries of one stream. Until there is one, this allocates nothing.
pub(super) struct LiveQueries<'a, C> {
    service: &'a Service<C>,
    caller: Caller<'a>,
    stream: &'a WatchStream<'a>,
    running: Mutex<Option<Running<'a, C>>>,
}

struct Running<'a, C> {
    context: Arc<StreamContext<'a, C>>,
    progress: Arc<Progress<'a, C>>,
    futures: FuturesUnordered<BoxFuture<'a, ()>>,
}

/// Brings a stream's live queries up to date before the stream reports progress.
struct Progress<'a, C> {
    watchers: Mutex<BTreeMap<WatcherKey, Weak<LiveWatcher<'a, C>>>>,
    /// Indexed by [`ProgressKind`].
    due: [Notify; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgressKind {
    /// The client has asked for the progress of the whole stream.
    Requested,
    /// For the watchers that were created with `progress_notify`.
    Periodic,
}

impl ProgressKind {
    fn report(self, stream: &WatchStream<'_>) {
        match self {
            ProgressKind::Requested => stream.request_progress(),
            ProgressKind::Periodic => stream.notify_progress(),
        }
    }
}

impl<C: ProcedureBackend> Progress<'_, C> {
    async fn run(&self, stream: &WatchStream<'_>, kind: ProgressKind) {
        loop {
            self.due[kind as usize].notified().await;
            let watchers = self.watchers.lock().clone();
            for (number, watcher) in watchers {
                if (kind == ProgressKind::Requested || stream.is_notified(number))
                    && let Some(watcher) = watcher.upgrade()
                    && let Err(status) = watcher.refresh(number).await
                {
                    stream.end(number, status.to_string());
                }
            }
            kind.report(stream);
        }
    }
}

impl<'a, C: ProcedureBackend> LiveQueries<'a, C> {
    pub(super) fn new(
        service: &'a Service<C>,
        caller: Caller<'a>,
        stream: &'a WatchStream<'a>,
    ) -> Self {
        LiveQueries { service, caller, stream, running: Mutex::default() }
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

    /// Reports the stream's progress, once its live queries have delivered their current results.
    pub(super) fn report_progress(&self, kind: ProgressKind) {
        match &*self.running.lock() {
            Some(running) => running.progress.due[kind as usize].notify_one(),
            None => kind.report(self.stream),
        }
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
    pub(super) async fn convert(&self, number: WatcherKey, key: Bytes) {
        let Some(mount) = self.service.backend.mount_of(&key) else { return };
        let context = self.with_running(|running| running.context.clone());
        let principal = identity::principal(self.service, self.caller).await;
        match principal.and_then(|principal| LiveWatcher::new(context, &key, mount, principal)) {
            Ok(watcher) => self.start(number, watcher, None),
            Err(status) => self.stream.end(number, status.to_string()),
        }
    }

    fn start(&self, number: WatcherKey, watcher: LiveWatcher<'a, C>, first: Option<Evaluation>) {
        let Some(removed) = self.stream.make_live(number) else { return };
        let (stream, watcher) = (self.stream, Arc::new(watcher));
        self.with_running(|running| {
            let progress = running.progress.clone();
            progress.watchers.lock().insert(number, Arc::downgrade(&watcher));
            running.futures.push(Box::pin(async move {
                tokio::select! {
                    biased;
                    _ = removed => {}
                    Err(status) = watcher.run(number, first) => stream.end(number, status.to_string()),
                }
                progress.watchers.lock().remove(&number);
            }));
        });
    }

    fn with_running<T>(&self, work: impl FnOnce(&mut Running<'a, C>) -> T) -> T {
        let LiveQueries { service, caller, stream, .. } = *self;
        work(self.running.lock().get_or_insert_with(|| {
            let progress =
                Arc::new(Progress { watchers: Mutex::default(), due: Default::default() });
            let futures = [ProgressKind::Requested, ProgressKind::Periodic].map(|kind| {
                let progress = progress.clone();
                async move { progress.run(stream, kind).await }.boxed()
            });
            let context = Arc::new(StreamContext::new(service, caller, stream));
            Running { context, progress, futures: futures.into_iter().collect() }
        }))
    }
}
