//! A thread pool for heavy queries, so that listing a million keys blocks no other client.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use instar_config::limits;
use instar_env::{thread, tunable};
use instar_storage::View;
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::api::backend::Priority;
use crate::metrics::metrics;
use crate::panics;
use crate::raft::error::ProposeError;
use crate::runtime::{ActiveQuerier, ComponentRegistry, QueryError, QueryResponse};

/// Added to the nice value of a low-priority thread. On a busy core it gets a tenth of another
/// thread's time, which is enough to release a lock that the apply thread waits for.
const NICE_INCREMENT: i32 = 10;

type Job = Box<dyn FnOnce(&mut ActiveQuerier) + Send>;

/// A handle to the pool. The threads exit when the last handle is dropped.
#[derive(Clone)]
pub struct QueryPool {
    jobs: mpsc::Sender<Job>,
}

impl QueryPool {
    /// Starts `threads` threads, each with a warm state machine instance.
    pub fn start(
        machines: &Arc<ComponentRegistry>,
        threads: usize,
        priority: Priority,
    ) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>(tunable!(limits::QUERY_POOL_JOBS));
        let queue = Arc::new(Mutex::new(queue));
        let name = if priority == Priority::Low { "scan" } else { "query" };
        for number in 0..threads {
            let reader = machines.reader();
            let queue = queue.clone();
            thread::spawn(&format!("{name}-{number}"), move || work(reader, &queue, priority))?;
        }
        Ok(Self { jobs })
    }

    /// Runs a query on the pool. Fails if the queue is full.
    pub async fn query(
        &self,
        view: Arc<View>,
        request: Bytes,
    ) -> Result<Result<QueryResponse, QueryError>, ProposeError> {
        self.run(move |reader| reader.query(&view, &request)).await
    }

    /// Runs `work` on the pool, unless this future is dropped before a thread is free. Fails if the
    /// queue is full.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut ActiveQuerier) -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        let (reply, response) = oneshot::channel();
        let job: Job = Box::new(move |reader| {
            if !reply.is_closed() {
                // Sending fails if the client has disconnected.
                drop(reply.send(work(reader)));
            }
        });
        metrics().queued_queries.inc();
        self.jobs.try_send(job).map_err(|error| {
            metrics().queued_queries.dec();
            match error {
                mpsc::error::TrySendError::Full(_) => ProposeError::TooManyRequests,
                mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
            }
        })?;
        response.await.map_err(|_| ProposeError::Stopped)
    }
}

/// Lowers the priority of the calling thread.
pub(super) fn lower_priority() {
    if let Err(error) = thread::nice(NICE_INCREMENT) {
        tracing::warn!(%error, "cannot lower the priority of a query thread");
    }
}

fn work(mut reader: ActiveQuerier, queue: &Mutex<mpsc::Receiver<Job>>, priority: Priority) {
    panics::contain();
    if priority == Priority::Low {
        lower_priority();
    }
    loop {
        // The thread that holds the lock waits for the next job; the others wait for the lock.
        let job = thread::wait(async { queue.lock().await.recv().await });
        let Some(job) = job else { return };
        metrics().queued_queries.dec();
        // If the job panics, the caller sees its channel close.
        drop(catch_unwind(AssertUnwindSafe(|| job(&mut reader))));
    }
}
