//! Sends one worker thread's lease renewals and TTL queries to the leader, in batches, with one
//! batch in flight.

use std::sync::Arc;
use std::time::Duration;

use instar_raft::error::ProposeError;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use super::lessor::{Lessor, LessorLinks};
use crate::limits;
use crate::{Ttl, TtlBatch, TtlRequest, TtlResponse, Ttls};

/// The delay before retrying when the lease is about to be revoked, or the leader has just stepped
/// down.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A request that waits for the next batch. The response includes the applied index at which it was
/// computed.
struct Waiting {
    request: TtlRequest,
    reply: oneshot::Sender<Result<(Ttl, u64), ProposeError>>,
}

/// A worker thread's client of the leader's lessor.
pub struct LeaseClient {
    lessor: Arc<Lessor>,
    links: LessorLinks,
    batches: mpsc::Sender<TtlBatch>,
    request_timeout: Duration,
    waiting: Mutex<Vec<Waiting>>,
    filled: Notify,
}

impl LeaseClient {
    pub fn new(
        lessor: Arc<Lessor>,
        links: LessorLinks,
        batches: mpsc::Sender<TtlBatch>,
        request_timeout: Duration,
    ) -> Self {
        let waiting = Mutex::default();
        Self { lessor, links, batches, request_timeout, waiting, filled: Notify::new() }
    }

    /// Renews a lease and returns its TTL in seconds, or `None` if it does not exist.
    pub async fn renew(&self, id: i64) -> Result<Option<i64>, ProposeError> {
        self.request_with_retries(TtlRequest { id, renew: true }).await.map(|(seconds, _)| seconds)
    }

    /// Returns a lease's remaining TTL in seconds, or `None` if it does not exist. On return, this
    /// member has applied everything that the leader had when it responded.
    pub async fn remaining(&self, id: i64) -> Result<Option<i64>, ProposeError> {
        let (seconds, applied_index) =
            self.request_with_retries(TtlRequest { id, renew: false }).await?;
        let applied = self.links.status.indices.wait_applied(applied_index);
        tokio::time::timeout(self.request_timeout, applied)
            .await
            .map_err(|_| ProposeError::TimedOut)?;
        Ok(seconds)
    }

    async fn request_with_retries(
        &self,
        request: TtlRequest,
    ) -> Result<(Option<i64>, u64), ProposeError> {
        let attempts = async {
            loop {
                match self.request_once(request).await? {
                    (Ttl::Seconds(seconds), index) => return Ok((Some(seconds), index)),
                    (Ttl::Unknown, index) => return Ok((None, index)),
                    (Ttl::Pending, _) => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        };
        tokio::time::timeout(self.request_timeout, attempts)
            .await
            .map_err(|_| ProposeError::TimedOut)?
    }

    async fn request_once(&self, request: TtlRequest) -> Result<(Ttl, u64), ProposeError> {
        let response = {
            let mut waiting = self.waiting.lock();
            if waiting.len() >= limits::TTL_REQUESTS_PER_WORKER {
                return Err(ProposeError::TooManyRequests);
            }
            let (reply, response) = oneshot::channel();
            waiting.push(Waiting { request, reply });
            response
        };
        self.filled.notify_one();
        response.await.map_err(|_| ProposeError::Stopped)?
    }

    /// Sends batches until the member stops. Run it on the worker thread.
    pub async fn run(&self) {
        loop {
            let mut batch = {
                let mut waiting = self.waiting.lock();
                let count = waiting.len().min(limits::TTL_BATCH_REQUESTS);
                waiting.drain(..count).collect::<Vec<_>>()
            };
            // Skip requests whose client has disconnected.
            batch.retain(|waiting| !waiting.reply.is_closed());
            if batch.is_empty() {
                self.filled.notified().await;
                continue;
            }
            let requests: Vec<TtlRequest> = batch.iter().map(|waiting| waiting.request).collect();
            match self.send_batch(requests).await {
                Ok(Ttls { times, applied_index }) => {
                    for (waiting, time) in batch.into_iter().zip(times) {
                        drop(waiting.reply.send(Ok((time, applied_index))));
                    }
                }
                Err(error) => {
                    for waiting in batch {
                        drop(waiting.reply.send(Err(error.clone())));
                    }
                }
            }
        }
    }

    async fn send_batch(&self, requests: Vec<TtlRequest>) -> Result<Ttls, ProposeError> {
        let (reply, response) = oneshot::channel();
        let batch = TtlBatch { requests: requests.clone(), reply };
        self.batches.send(batch).await.map_err(|_| ProposeError::Stopped)?;
        match response.await.map_err(|_| ProposeError::Stopped)?? {
            TtlResponse::Resolved(times) => Ok(times),
            TtlResponse::Leads { term, index } => {
                let times = self.lessor.times(&requests, term, index, &self.links);
                let times = tokio::time::timeout(self.request_timeout, times).await;
                // The term has just ended: have the callers retry.
                Ok(times.map_err(|_| ProposeError::TimedOut)?.unwrap_or_else(|| Ttls {
                    times: vec![Ttl::Pending; requests.len()],
                    applied_index: 0,
                }))
            }
        }
    }
}
