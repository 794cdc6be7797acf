//! The threads that run range reads, scans and module queries, so that none blocks an API thread.
//!
//! A pool has no policy: the scheduler decides what reaches it. Every job holds a slot, and that
//! bounds the pool's queue.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use instar_env::{memory, panics};
use instar_env::{mpsc, thread};
use instar_node::scheduler::Slot;
use instar_runtime::{ActiveQuerier, ComponentRegistry};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::backend::{Priority, RequestError};

/// Added to the nice value of a low-priority thread. On a busy core it gets a tenth of another
/// thread's time, which is enough to release a lock that the apply thread waits for.
const NICE_INCREMENT: i32 = 10;
/// Room for compiling a module on demand, whatever `RUST_MIN_STACK` says.
const STACK_BYTES: usize = 8 << 20;

type Job = Box<dyn FnOnce(&mut ActiveQuerier) + Send>;

/// The threads exit when it is dropped.
pub struct QueryPool {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    /// The thread that ended a job last gets the next one, so few threads need a warm instance.
    idle: Vec<mpsc::SyncSender<Job>>,
    is_closed: bool,
}

impl QueryPool {
    pub fn start(
        machines: &Arc<ComponentRegistry>,
        name: &str,
        threads: usize,
        priority: Priority,
    ) -> io::Result<Arc<Self>> {
        let pool = QueryPool { state: Arc::default() };
        for number in 0..threads {
            let reader = machines.reader();
            let state = pool.state.clone();
            let work = move || work(reader, &state, priority);
            thread::spawn_with_stack(&format!("{name}-{number}"), STACK_BYTES, work)?;
        }
        Ok(Arc::new(pool))
    }

    /// The jobs that wait for a thread.
    pub fn waiting(&self) -> usize {
        self.state.lock().jobs.len()
    }

    /// Like [`Self::run`]. Keeps `slot` until `work` has ended, and charges it the time.
    pub async fn run_charged<T: Send + 'static>(
        &self,
        mut slot: Slot,
        work: impl FnOnce(&mut ActiveQuerier) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let charged = move |reader: &mut ActiveQuerier| {
            let began = Instant::now();
            let result = work(reader);
            slot.charge(began.elapsed(), 0);
            result
        };
        self.run(charged).await
    }

    /// Runs `work`, which must own a slot, unless this future is dropped before a thread is free.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut ActiveQuerier) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (reply, response) = oneshot::channel();
        self.submit(Box::new(move |reader| {
            if !reply.is_closed() {
                // Sending fails if the client has disconnected.
                drop(reply.send(work(reader)));
            }
        }));
        response.await.map_err(|_| {
            RequestError::Internal("the query was aborted; see the server log".to_owned())
        })
    }

    fn submit(&self, job: Job) {
        let mut state = self.state.lock();
        let Some(thread) = state.idle.pop() else { return state.jobs.push_back(job) };
        drop(state);
        // An idle thread does nothing but wait for this.
        drop(thread.send(job));
    }
}

impl Drop for QueryPool {
    fn drop(&mut self) {
        let closed = State { is_closed: true, ..State::default() };
        let last = std::mem::replace(&mut *self.state.lock(), closed);
        drop(last);
    }
}

fn work(mut reader: ActiveQuerier, state: &Mutex<State>, priority: Priority) {
    panics::contain();
    if priority == Priority::Low
        && let Err(error) = thread::nice(NICE_INCREMENT)
    {
        tracing::warn!(%error, "cannot lower the priority of a query thread");
    }
    while let Some(job) = next_job(state) {
        // If the job panics, the caller sees its channel close.
        drop(catch_unwind(AssertUnwindSafe(|| job(&mut reader))));
    }
}

/// Waits for a job. `None` once the pool is dropped.
fn next_job(state: &Mutex<State>) -> Option<Job> {
    let mut state = state.lock();
    if state.is_closed || !state.jobs.is_empty() {
        return state.jobs.pop_front();
    }
    let (sender, job) = mpsc::sync_channel(1);
    state.idle.push(sender);
    drop(state);
    if let Ok(job) = job.recv_timeout(memory::RELEASE_INTERVAL) {
        return Some(job);
    }
    memory::release_freed();
    job.recv().ok()
}
