//! A thread pool for heavy queries, so that listing a million keys blocks no other client.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use instar_config::limits;
use instar_storage::View;
use tokio::sync::{mpsc, oneshot};

use crate::metrics::metrics;
use crate::panics;
use crate::raft::error::ProposeError;
use crate::runtime::{ActiveQuerier, ComponentRegistry, QueryError, QueryResponse};

struct Job {
    view: Arc<View>,
    request: Bytes,
    reply: oneshot::Sender<Result<QueryResponse, QueryError>>,
}

/// A handle to the pool. The threads exit when the last handle is dropped.
#[derive(Clone)]
pub struct QueryPool {
    jobs: mpsc::Sender<Job>,
}

impl QueryPool {
    /// Starts `threads` threads, each with a warm state machine instance.
    pub fn start(machines: &Arc<ComponentRegistry>, threads: usize) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>(limits::QUERY_POOL_JOBS);
        let queue = Arc::new(Mutex::new(queue));
        for number in 0..threads {
            let reader = machines.reader();
            let queue = queue.clone();
            std::thread::Builder::new()
                .name(format!("query-{number}"))
                .spawn(move || work(reader, &queue))?;
        }
        Ok(Self { jobs })
    }

    /// Runs a query on the pool. Fails if the queue is full.
    pub async fn query(
        &self,
        view: Arc<View>,
        request: Bytes,
    ) -> Result<Result<QueryResponse, QueryError>, ProposeError> {
        let (reply, response) = oneshot::channel();
        metrics().queued_queries.inc();
        self.jobs.try_send(Job { view, request, reply }).map_err(|error| {
            metrics().queued_queries.dec();
            match error {
                mpsc::error::TrySendError::Full(_) => ProposeError::TooManyRequests,
                mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
            }
        })?;
        response.await.map_err(|_| ProposeError::Stopped)
    }
}

fn work(mut reader: ActiveQuerier, queue: &Mutex<mpsc::Receiver<Job>>) {
    panics::contain();
    loop {
        // The thread that holds the lock waits for the next job; the others wait for the lock.
        let job = queue.lock().unwrap_or_else(PoisonError::into_inner).blocking_recv();
        let Some(Job { view, request, reply }) = job else { return };
        metrics().queued_queries.dec();
        if reply.is_closed() {
            continue;
        }
        // Sending fails if the client has disconnected. If the query panics, the caller sees the
        // channel close.
        let query = || drop(reply.send(reader.query(&view, &request)));
        drop(catch_unwind(AssertUnwindSafe(query)));
    }
}
