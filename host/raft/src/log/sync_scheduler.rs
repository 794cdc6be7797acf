//! Decides when the log writer syncs: immediately, except for entries that a quorum has already
//! persisted (`transport::lazy_replication`).
//!
//! Those entries are deferred so that they can share an fsync. Like all entries they are
//! acknowledged only once on disk, so Raft's guarantees do not depend on this module.
//!
//! Invariant: a task is deferred for no longer than the writer's timeout, only while fewer than
//! `limits::LOG_DEFERRED_APPENDS` are queued, and only until a later task is due.
//!
//! `transport::lazy_replication` states the CPU time that the two modules save together.

use std::time::Duration;

use instar_env::{Monitor, RarePath, tunable};

use crate::limits;

/// Counts the log writer's tasks, in the order in which they are sent.
#[derive(Default)]
pub struct SyncScheduler {
    tasks: Monitor<Tasks>,
}

#[derive(Default)]
struct Tasks {
    sent: u64,
    /// The first `due` tasks must be written without delay.
    due: u64,
    written: u64,
    /// Upcoming appends up to this index may be deferred.
    deferrable_index: Option<u64>,
    /// Whether the writer is waiting on the condition variable. Notifying costs a system call even
    /// without a waiter.
    is_lingering: bool,
}

impl SyncScheduler {
    /// Marks the upcoming entries up to `last_index` as deferrable.
    pub fn expect_deferrable(&self, last_index: u64) {
        self.tasks.lock().deferrable_index = Some(last_index);
    }

    /// Makes all queued and expected tasks due.
    pub fn flush_now(&self) {
        let mut tasks = self.tasks.lock();
        tasks.deferrable_index = None;
        tasks.due = tasks.sent;
        if tasks.is_lingering {
            drop(tasks);
            self.tasks.notify();
        }
    }

    /// Counts a task and calls `send` to queue it. `last_index` is its last entry, if any.
    pub fn send<T>(&self, last_index: Option<u64>, send: impl FnOnce() -> T) -> T {
        let mut tasks = self.tasks.lock();
        tasks.sent += 1;
        let is_expected = last_index.is_some() && last_index <= tasks.deferrable_index;
        if tasks.deferrable_index <= last_index {
            tasks.deferrable_index = None;
        }
        let may_wait =
            is_expected && tasks.sent - tasks.written < tunable!(limits::LOG_DEFERRED_APPENDS);
        if !may_wait {
            tasks.due = tasks.sent;
        }
        let must_wake = !may_wait && tasks.is_lingering;
        // Unlock first: `send` blocks on a full queue until the writer, which needs the lock,
        // drains it.
        drop(tasks);
        let sent = send();
        if must_wake {
            // Wake only after sending, so that this task shares a frame with the deferred ones.
            self.tasks.notify();
        }
        sent
    }

    /// The number of tasks that are not on disk yet.
    pub fn queued(&self) -> u64 {
        let tasks = self.tasks.lock();
        tasks.sent - tasks.written
    }

    /// Whether all tasks are on disk and no deferrable append is expected.
    pub fn is_idle(&self) -> bool {
        let tasks = self.tasks.lock();
        tasks.sent == tasks.written && tasks.deferrable_index.is_none()
    }

    /// Called by the writer when it has a task. Returns when a task is due, or after `timeout`.
    pub fn linger(&self, timeout: Duration) {
        let may_wait = |tasks: &mut Tasks| tasks.due <= tasks.written;
        let mut tasks = self.tasks.lock();
        if may_wait(&mut tasks) {
            tasks.is_lingering = true;
            RarePath::LogSyncDeferred.reached();
            tasks = self.tasks.wait_timeout_while(tasks, timeout, may_wait);
            tasks.is_lingering = false;
            // This includes tasks that do not fit in the next frame.
            tasks.due = tasks.sent;
        }
    }

    /// Called by the writer after `tasks` more tasks have reached the disk.
    pub fn wrote(&self, tasks: u64) {
        let mut counts = self.tasks.lock();
        counts.written += tasks;
        assert!(counts.written <= counts.sent, "a task is counted before it is queued");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_due(scheduler: &SyncScheduler) -> bool {
        let tasks = scheduler.tasks.lock();
        tasks.due > tasks.written
    }

    fn with_deferred(appends: u64) -> SyncScheduler {
        let scheduler = SyncScheduler::default();
        for index in 1..=appends {
            scheduler.expect_deferrable(index);
            scheduler.send(Some(index), || ());
        }
        scheduler
    }

    #[test]
    fn only_a_bounded_number_of_expected_appends_is_deferred() {
        assert!(!is_due(&with_deferred(limits::LOG_DEFERRED_APPENDS - 1)));
        assert!(is_due(&with_deferred(limits::LOG_DEFERRED_APPENDS)));
        // A vote, later entries, and the same index again, as from a new leader.
        for last_index in [None, Some(2), Some(1)] {
            let scheduler = with_deferred(1);
            scheduler.send(last_index, || ());
            assert!(is_due(&scheduler), "{last_index:?}");
        }
    }

    /// openraft responds to a heartbeat only when all earlier entries are on disk, including those
    /// that it had not yet passed to the log when the heartbeat arrived.
    #[test]
    fn flush_request_also_covers_expected_appends() {
        let scheduler = SyncScheduler::default();
        scheduler.expect_deferrable(1);
        scheduler.flush_now();
        scheduler.send(Some(1), || ());
        assert!(is_due(&scheduler));
    }

    #[test]
    fn writer_lingers_until_a_task_is_due_or_the_timeout() {
        let triggers: [fn(&SyncScheduler); 2] =
            [SyncScheduler::flush_now, |scheduler| scheduler.send(None, || ())];
        for make_due in triggers {
            let scheduler = with_deferred(1);
            std::thread::scope(|scope| {
                scope.spawn(|| scheduler.linger(Duration::MAX));
                while !scheduler.tasks.lock().is_lingering {
                    std::thread::yield_now();
                }
                make_due(&scheduler);
            });
        }
        let scheduler = with_deferred(2);
        scheduler.linger(Duration::ZERO);
        scheduler.wrote(1);
        assert!(is_due(&scheduler) && !scheduler.is_idle(), "the second task is due too");
        scheduler.wrote(1);
        assert!(scheduler.is_idle());
    }
}
