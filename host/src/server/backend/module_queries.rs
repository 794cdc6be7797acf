//! The threads that run module queries. They have a low priority, so that a long query delays
//! neither writes nor other reads.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use instar_config::limits;
use instar_env::thread;
use instar_storage::Views;
use proto::instar::v1::QueryModuleResponse;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::query_pool::lower_priority;
use crate::api::backend::RequestError;
use crate::apply::{self, ModuleQuery};
use crate::panics;
use crate::runtime::{ComponentRegistry, QueryError};

/// Room for compiling a module on demand, whatever `RUST_MIN_STACK` says.
const STACK_BYTES: usize = 8 << 20;

struct Job {
    /// The view is taken when the query starts, so that a waiting query keeps no old state alive.
    views: Views,
    query: ModuleQuery,
    reply: oneshot::Sender<Result<QueryModuleResponse, QueryError>>,
}

/// A handle to the threads. They exit when the last handle is dropped.
#[derive(Clone)]
pub struct ModuleQueries {
    jobs: mpsc::Sender<Job>,
}

impl ModuleQueries {
    pub fn start(registry: &Arc<ComponentRegistry>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel(limits::MODULE_WAITING_QUERIES);
        let queue = Arc::new(Mutex::new(queue));
        for number in 0..limits::MODULE_QUERIES {
            let (registry, queue) = (registry.clone(), queue.clone());
            let name = format!("module-query-{number}");
            thread::spawn_with_stack(&name, STACK_BYTES, move || work(&registry, &queue))?;
        }
        Ok(Self { jobs })
    }

    /// Runs a query on the latest state. Fails if too many are waiting.
    pub async fn run(
        &self,
        views: Views,
        query: ModuleQuery,
    ) -> Result<Result<QueryModuleResponse, QueryError>, RequestError> {
        let (reply, response) = oneshot::channel();
        self.jobs.try_send(Job { views, query, reply }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::TooManyRequests,
            mpsc::error::TrySendError::Closed(_) => RequestError::Stopped,
        })?;
        response.await.map_err(|_| {
            RequestError::Unavailable("the query was aborted; see the server log".to_owned())
        })
    }
}

fn work(registry: &Arc<ComponentRegistry>, queue: &Mutex<mpsc::Receiver<Job>>) {
    panics::contain();
    lower_priority();
    loop {
        // The thread that holds the lock waits for the next job; the others wait for the lock.
        let job = thread::wait(async { queue.lock().await.recv().await });
        let Some(Job { views, query, reply }) = job else { return };
        if reply.is_closed() {
            continue;
        }
        // Sending fails if the client has disconnected. If the query panics, the caller sees the
        // channel close.
        let run = || drop(reply.send(apply::query_module(&views.latest(), registry, query)));
        drop(catch_unwind(AssertUnwindSafe(run)));
    }
}
