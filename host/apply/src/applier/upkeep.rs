//! What the apply thread does between batches: the state's upkeep, and the recovery from a stall. None
//! of it changes the replicated state.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use instar_env::Bug;
use instar_metrics::metrics;
use instar_storage::{AppliedId, Checkpoints, StorageError, View};

use super::{Applier, RaftLinks};

/// How long the thread waits for a task while the state cannot be written.
const FAILED_INTERVAL: Duration = Duration::from_millis(500);

impl Checkpoints for RaftLinks {
    fn begin(
        &self,
        is_heavy: bool,
    ) -> impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static {
        // Sync the log first. If a crash leaves it behind the state, openraft discards it, and
        // lagging members then need a snapshot.
        self.sync_scheduler.flush_now();
        let (started, persisting) = (Instant::now(), self.status.checkpoints.begin(is_heavy));
        let (durable_index, status) = (self.durable_applied_index.clone(), self.status.clone());
        move |applied| {
            drop(persisting);
            metrics().backend_commit_seconds.observe(started.elapsed().as_secs_f64());
            match applied {
                // A snapshot that was installed meanwhile may be ahead.
                Ok(applied) => {
                    let index = applied.map_or(0, |applied| applied.index);
                    durable_index.fetch_max(index, Ordering::AcqRel);
                }
                // Fail now instead of at the next entry, so that clients stop using this member.
                Err(error) => status.exit.fail(error.to_string()),
            }
        }
    }
}

impl Applier {
    /// Leaves the file's transactions to another thread. `tick` takes their results.
    pub(crate) fn write_in_background(&mut self) -> io::Result<()> {
        self.state.write_in_background().map_err(io::Error::other)
    }

    /// Does the work that is due between two tasks. Returns how long the thread may wait for a task
    /// before it must call this again.
    pub(crate) fn tick(&mut self) -> Duration {
        if self.until_resumption() == Some(Duration::ZERO) {
            let before = self.applied_index();
            self.resume();
            self.upkeep.note_entries(self.applied_index() - before);
        }
        let next = self.upkeep.run(&mut self.state, &self.raft).unwrap_or_else(|error| {
            // The caller of a failed task may only retry it, so its failure is reported here too.
            self.raft.status.exit.storage_failed(&error);
            FAILED_INTERVAL
        });
        self.until_resumption().map_or(next, |resumption| resumption.min(next))
    }

    /// Persists all applied entries and waits for the disk.
    pub(crate) fn shut_down(mut self) {
        if self.damage().is_none()
            && let Err(error) = std::mem::take(&mut self.upkeep).finish(&mut self.state, &self.raft)
        {
            tracing::error!(%error, "cannot persist the state at shutdown; the next start replays the log");
        }
    }

    /// Starts a checkpoint, and calls `done` with its view once that is on disk, or with `None` if
    /// the state is damaged.
    pub(crate) fn checkpoint(
        &mut self,
        done: impl FnOnce(io::Result<Option<Arc<View>>>) + Send + 'static,
    ) {
        let started = self.upkeep.checkpoint(&mut self.state, &self.raft);
        match started.and_then(|()| self.state.wait_until_written()) {
            _ if self.damage().is_some() => done(Ok(None)),
            Ok(()) => {
                let view = Some(self.state.view());
                if Bug::PurgeBeforeCheckpoint.is_planted() {
                    self.raft.durable_applied_index.store(self.applied_index(), Ordering::Release);
                    return done(Ok(view));
                }
                self.state.when_on_disk(move |on_disk| {
                    done(on_disk.map(|()| view).map_err(io::Error::other));
                });
            }
            Err(error) => done(Err(io::Error::other(error))),
        }
    }
}
