//! The threads that write the state file's transactions while the next batches are applied.
//!
//! Invariants:
//! - Results come in the order of their jobs.
//! - A job is dropped before its result is sent, so these threads never close a file.
//! - Each thread gets its jobs in order, so the oldest job never waits behind a later one.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use instar_env::mpsc::{self, Receiver, SyncSender, TryRecvError};
use instar_env::thread::{self, Steps};
use instar_env::{memory, tunable};

use super::compressed::large_values;
use super::file_writer::{Job, Write, Written};
use crate::state::file::catch_panic::unguarded;
use crate::state::file::database::failed;
use crate::{StorageError, limits};

type Outcome = Result<Written, StorageError>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Rows,
    Removals,
    Checkpoint,
}

impl Kind {
    pub(crate) fn of(write: &Write) -> Self {
        match write {
            Write::Rows | Write::Repack(..) => Self::Rows,
            Write::Removals(_) => Self::Removals,
            Write::Checkpoint(_) => Self::Checkpoint,
        }
    }
}

/// The jobs whose results have not been taken. Dropping it waits for them.
#[derive(Default)]
pub(crate) struct JobQueue {
    /// Empty until `start`.
    threads: Vec<SyncSender<(Job, SyncSender<Outcome>)>>,
    pending: VecDeque<Pending>,
}

struct Pending {
    kind: Kind,
    bytes: usize,
    thread: usize,
    outcome: Receiver<Outcome>,
}

impl JobQueue {
    pub(crate) fn start(&mut self) -> Result<(), StorageError> {
        for number in 0..thread::cores().min(limits::STATE_JOB_THREADS) {
            let (sender, jobs) = mpsc::sync_channel(limits::STATE_JOBS);
            thread::spawn_steps(&format!("state-rows-{number}"), Worker(jobs)).map_err(failed)?;
            self.threads.push(sender);
        }
        Ok(())
    }

    pub(crate) fn is_started(&self) -> bool {
        !self.threads.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// An empty queue has room for a job of any size.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let bytes = bytes + self.pending.iter().map(|it| it.bytes).sum::<usize>();
        self.is_empty()
            || self.pending.len() < tunable!(limits::STATE_JOBS)
                && bytes <= limits::STATE_JOBS_BYTES * self.threads.len()
    }

    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.pending.iter().any(|it| it.kind == kind)
    }

    /// Queues a job, or runs it if there is no thread.
    pub(crate) fn push(&mut self, job: Job, bytes: usize) -> Result<(), StorageError> {
        assert!(self.has_room(bytes), "too many transactions are queued");
        // Each active thread holds on to a few megabytes, so use more than one thread only for jobs that have
        // values to compress.
        let has_work_to_share = job.layers.iter().any(|(_, it)| large_values(it).next().is_some());
        let threads = if has_work_to_share { self.threads.len() } else { 1 };
        let load = |thread: &usize| {
            self.pending.iter().filter(|it| it.thread == *thread).map(|it| it.bytes).sum::<usize>()
        };
        let thread = (0..threads).min_by_key(load).unwrap_or(0);
        let (done, outcome) = mpsc::sync_channel(1);
        self.pending.push_back(Pending { kind: Kind::of(&job.write), bytes, thread, outcome });
        match self.threads.get(thread) {
            Some(thread) => thread.send((job, done)).map_err(|_| stopped()),
            None => done.send(job.run()).map_err(|_| stopped()),
        }
    }

    /// Takes the oldest result, if there is one.
    pub(crate) fn try_pop(&mut self) -> Option<(Kind, Outcome)> {
        let outcome = match self.pending.front()?.outcome.try_recv() {
            Ok(outcome) => outcome,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => Err(stopped()),
        };
        Some((self.pending.pop_front()?.kind, outcome))
    }

    /// Waits for the result of the oldest job, if there is one.
    pub(crate) fn pop(&mut self) -> Option<(Kind, Outcome)> {
        let Pending { kind, outcome, .. } = self.pending.pop_front()?;
        Some((kind, unguarded(|| outcome.recv()).unwrap_or_else(|_| Err(stopped()))))
    }

    /// Waits for the jobs of a file that is no longer needed.
    pub(crate) fn discard(&mut self) {
        while self.pop().is_some() {}
    }
}

impl Drop for JobQueue {
    fn drop(&mut self) {
        self.discard();
    }
}

fn stopped() -> StorageError {
    failed("the thread that writes it has stopped")
}

struct Worker(Receiver<(Job, SyncSender<Outcome>)>);

impl Steps for Worker {
    fn step(&mut self) -> ControlFlow<()> {
        let next = self.0.recv_timeout(memory::RELEASE_INTERVAL);
        memory::release_freed();
        let Ok((job, done)) = next.or_else(|_| self.0.recv()) else {
            return ControlFlow::Break(());
        };
        if done.send(job.run()).is_err() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
