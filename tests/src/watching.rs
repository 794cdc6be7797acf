//! A watch stream that records everything it receives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::Event;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use crate::client::Client;

/// How long to wait for a response on a busy host.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The capacity of the outgoing request queue.
const REQUEST_QUEUE_CAPACITY: usize = 64;

/// One event or control message that a watcher received, with the revision from the response
/// header.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchUpdate {
    Created { revision: i64 },
    Rejected { revision: i64, reason: String },
    Canceled { revision: i64 },
    Compacted { revision: i64, compact_revision: i64 },
    Event { revision: i64, event: Event },
}

/// Everything received on a stream so far.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The updates for each watch ID.
    pub updates: BTreeMap<i64, Vec<WatchUpdate>>,
    /// The revisions of progress notifications, for all watchers.
    pub progress: Vec<i64>,
    /// The responses to create requests, in order: the watch ID, and whether it was rejected.
    pub created: Vec<(i64, bool)>,
    /// The raw responses, if `keep_responses` was set.
    pub responses: Vec<pb::WatchResponse>,
    /// The final status, once the stream has closed.
    pub end: Option<Status>,
}

impl Log {
    /// The number of events that a watcher has received since the log was cleared.
    pub fn events(&self, id: i64) -> usize {
        let updates = self.updates.get(&id).into_iter().flatten();
        updates.filter(|update| matches!(update, WatchUpdate::Event { .. })).count()
    }

    fn add(&mut self, response: pb::WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        let id = response.watch_id;
        if response.created {
            self.created.push((id, response.canceled));
        }
        let updates = self.updates.entry(id).or_default();
        match response {
            pb::WatchResponse { created: true, canceled: true, cancel_reason: reason, .. } => {
                updates.push(WatchUpdate::Rejected { revision, reason });
            }
            pb::WatchResponse { created: true, .. } => {
                updates.push(WatchUpdate::Created { revision })
            }
            pb::WatchResponse { canceled: true, compact_revision: 0, .. } => {
                updates.push(WatchUpdate::Canceled { revision });
            }
            pb::WatchResponse { canceled: true, compact_revision, .. } => {
                updates.push(WatchUpdate::Compacted { revision, compact_revision });
            }
            pb::WatchResponse { events, .. } if events.is_empty() => {
                self.progress.push(revision);
            }
            pb::WatchResponse { events, .. } => {
                updates
                    .extend(events.into_iter().map(|event| WatchUpdate::Event { revision, event }));
            }
        }
    }
}

/// The client side of a watch stream. Dropping it closes the stream.
#[derive(Debug)]
pub struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    log: Arc<Mutex<Log>>,
    changed: watch::Receiver<()>,
    reader: tokio::task::JoinHandle<()>,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl WatchStream {
    /// Opens a stream and creates its first watcher. The server may hold back the gRPC headers
    /// until the first response.
    pub async fn open(client: &Client, first: pb::WatchCreateRequest) -> Result<Self, Status> {
        Self::open_with(client, first, false, false).await
    }

    /// Like `open`. `keep_responses` records the raw responses, and `require_leader` sets the
    /// `hasleader` metadata.
    pub async fn open_with(
        client: &Client,
        first: pb::WatchCreateRequest,
        keep_responses: bool,
        require_leader: bool,
    ) -> Result<Self, Status> {
        let (requests, stream) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let first = RequestUnion::CreateRequest(first);
        drop(requests.send(pb::WatchRequest { request_union: Some(first) }).await);
        let mut client = client.watch.clone().max_decoding_message_size(usize::MAX);
        let mut request = tonic::Request::new(ReceiverStream::new(stream));
        if require_leader {
            let value = tonic::metadata::MetadataValue::from_static("true");
            request.metadata_mut().insert("hasleader", value);
        }
        let mut responses = client.watch(request).await?.into_inner();
        let log = Arc::new(Mutex::new(Log::default()));
        let (change, changed) = watch::channel(());
        let shared = log.clone();
        let reader = tokio::spawn(async move {
            loop {
                let response = responses.message().await;
                let mut log = shared.lock();
                let is_open = matches!(response, Ok(Some(_)));
                match response {
                    Ok(Some(response)) => {
                        if keep_responses {
                            log.responses.push(response.clone());
                        }
                        log.add(response);
                    }
                    Ok(None) => log.end = Some(Status::ok("")),
                    Err(status) => log.end = Some(status),
                }
                drop(log);
                change.send_replace(());
                if !is_open {
                    return;
                }
            }
        });
        Ok(Self { requests, log, changed, reader })
    }

    pub async fn send(&self, request: RequestUnion) -> Result<()> {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.ok().context("the watch stream is closed")
    }

    pub async fn create(&self, request: pb::WatchCreateRequest) -> Result<()> {
        self.send(RequestUnion::CreateRequest(request)).await
    }

    pub async fn cancel(&self, watch_id: i64) -> Result<()> {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await
    }

    pub async fn request_progress(&self) -> Result<()> {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await
    }

    /// Waits until the stream closes and returns its status.
    pub async fn ended(&self) -> Result<Status> {
        let mut changed = self.changed.clone();
        let ended = changed.wait_for(|()| self.log(|log| log.end.is_some()));
        // If the reader task has exited, the log records that too.
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, ended).await;
        self.log(|log| log.end.clone()).context("timed out waiting for the watch stream to close")
    }

    /// Runs `access` on the log, under its lock.
    pub fn log<T>(&self, access: impl FnOnce(&mut Log) -> T) -> T {
        access(&mut self.log.lock())
    }

    /// Waits until the log satisfies `is_done`. `what` names the condition in errors.
    pub async fn wait(&self, what: &str, mut is_done: impl FnMut(&Log) -> bool) -> Result<()> {
        let started = Instant::now();
        let mut changed = self.changed.clone();
        loop {
            changed.mark_unchanged();
            if self.log(|log| is_done(log)) {
                return Ok(());
            }
            if let Some(end) = self.log(|log| log.end.clone()) {
                bail!("the watch stream closed while waiting for {what}: {end}");
            }
            let left = RESPONSE_TIMEOUT.saturating_sub(started.elapsed());
            // If the reader task has exited, the log records that too.
            if tokio::time::timeout(left, changed.changed()).await.is_err() {
                bail!(
                    "timed out waiting for {what}; received so far: {:#?}",
                    self.log(|log| log.clone())
                );
            }
        }
    }
}
