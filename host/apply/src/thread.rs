//! The apply thread: its task queue, its loop, and the handle that other threads use.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use instar_env::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use instar_env::thread::{self, JoinHandle, Steps};
use instar_raft::Apply;
use instar_raft::temporary_file::TemporaryFile;
use instar_raft::types::Entry;
use instar_storage::{Defragmentation, View};
use tokio::sync::oneshot;

use super::applier::Applier;
use crate::limits;

/// A request to the apply thread.
enum ApplyTask {
    Apply {
        entries: Vec<Entry>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Persists all applied entries and returns the persisted view, or `None` while the state is
    /// damaged.
    Checkpoint {
        done: oneshot::Sender<io::Result<Option<Arc<View>>>>,
    },
    /// Replaces the state with a snapshot file.
    Install {
        file: TemporaryFile,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Like `Install`, for a member that took itself out of service. Skipped entries that the
    /// snapshot lacks are then replayed from the local log.
    Reinstall {
        index: u64,
        file: TemporaryFile,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// See [`Defragmentation`].
    BeginDefragment {
        done: oneshot::Sender<io::Result<Defragmentation>>,
    },
    FinishDefragment {
        work: Defragmentation,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// A handle to the apply thread. The thread exits when the last handle is dropped.
#[derive(Clone)]
pub struct ApplyThread {
    tasks: SyncSender<ApplyTask>,
}

impl ApplyThread {
    pub fn start(mut applier: Applier) -> io::Result<(Self, JoinHandle<()>)> {
        applier.report_damage();
        applier.write_in_background()?;
        let (sender, tasks) = mpsc::sync_channel(limits::APPLY_TASKS);
        let handle =
            thread::spawn_steps("apply", ApplyLoop { applier, tasks, until_tick: Duration::ZERO })?;
        Ok((Self { tasks: sender }, handle))
    }

    pub async fn reinstall(&self, file: TemporaryFile, index: u64) -> io::Result<()> {
        self.request(|done| ApplyTask::Reinstall { file, index, done }).await
    }

    pub async fn begin_defragment(&self) -> io::Result<Defragmentation> {
        self.request(|done| ApplyTask::BeginDefragment { done }).await
    }

    pub async fn finish_defragment(&self, work: Defragmentation) -> io::Result<()> {
        self.request(|done| ApplyTask::FinishDefragment { work, done }).await
    }

    async fn request<T>(
        &self,
        task: impl FnOnce(oneshot::Sender<io::Result<T>>) -> ApplyTask,
    ) -> io::Result<T> {
        let (done, response) = oneshot::channel();
        self.tasks.send(task(done)).map_err(|_| stopped())?;
        response.await.map_err(|_| stopped())?
    }
}

impl Apply for ApplyThread {
    fn apply(&self, entries: Vec<Entry>) -> io::Result<oneshot::Receiver<io::Result<()>>> {
        let (done, applied) = oneshot::channel();
        self.tasks.send(ApplyTask::Apply { entries, done }).map_err(|_| stopped())?;
        Ok(applied)
    }

    fn checkpoint(&self) -> BoxFuture<'_, io::Result<Option<Arc<View>>>> {
        Box::pin(self.request(|done| ApplyTask::Checkpoint { done }))
    }

    fn install(&self, file: TemporaryFile) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.request(|done| ApplyTask::Install { file, done }))
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the apply thread has stopped")
}

struct ApplyLoop {
    applier: Applier,
    tasks: Receiver<ApplyTask>,
    /// The time until the applier has other work.
    until_tick: Duration,
}

impl Steps for ApplyLoop {
    /// Handles one task, if it arrives before other work is due, and then does that work.
    fn step(&mut self) -> ControlFlow<()> {
        match self.tasks.recv_timeout(self.until_tick) {
            Ok(task) => handle(&mut self.applier, task),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return ControlFlow::Break(()),
        }
        self.until_tick = self.applier.tick();
        ControlFlow::Continue(())
    }

    fn finish(self) {
        self.applier.shut_down();
    }
}

fn handle(applier: &mut Applier, task: ApplyTask) {
    match task {
        ApplyTask::Apply { entries, done } => drop(done.send(applier.apply(entries))),
        ApplyTask::Checkpoint { done } => applier.checkpoint(move |view| drop(done.send(view))),
        ApplyTask::Install { file, done } => drop(done.send(applier.install(file.path()))),
        ApplyTask::Reinstall { file, index, done } => {
            drop(done.send(applier.reinstall(file.path(), index)))
        }
        ApplyTask::BeginDefragment { done } => drop(done.send(applier.begin_defragment())),
        ApplyTask::FinishDefragment { work, done } => {
            drop(done.send(applier.finish_defragment(work)))
        }
    }
}
