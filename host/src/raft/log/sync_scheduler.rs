//! When the log thread has to write: at once, but for entries that a quorum has on disk already (`thrift`).
//!
//! Those wait for others to share an fsync with. They are acknowledged no earlier than any entry is, when they are on
//! disk, so nothing that raft promises depends on what is decided here.
//!
//! Invariant: no task waits for longer than the log thread's patience, nor behind `limits::LOG_UNHURRIED_TASKS` others,
//! nor once a later one is due.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use instar_config::limits;

/// Counts the tasks of the log thread, in the order in which they are sent.
#[derive(Default)]
pub struct SyncScheduler {
    tasks: Mutex<Tasks>,
    hurried: Condvar,
}

#[derive(Default)]
struct Tasks {
    sent: u64,
    /// So many, from the first on, are waited for.
    due: u64,
    written: u64,
    /// Up to this entry the appends that are expected may wait.
    unhurried_index: Option<u64>,
    /// Whether the log thread has to be told when something is due: to tell nobody is a system call as well.
    is_lingering: bool,
}

impl SyncScheduler {
    /// Says that the entries up to this one, which are about to be appended, may wait.
    pub fn expect_unhurried(&self, last_index: u64) {
        self.tasks().unhurried_index = Some(last_index);
    }

    /// Has all that waits written now, and what is expected as soon as it comes.
    pub fn hurry(&self) {
        let mut tasks = self.tasks();
        tasks.unhurried_index = None;
        tasks.due = tasks.sent;
        if tasks.is_lingering {
            drop(tasks);
            self.hurried.notify_one();
        }
    }

    /// Counts a task, which `send` queues; `last_index` is that of its entries, if it has any.
    pub fn send<T>(&self, last_index: Option<u64>, send: impl FnOnce() -> T) -> T {
        let mut tasks = self.tasks();
        tasks.sent += 1;
        let is_expected = last_index.is_some() && last_index <= tasks.unhurried_index;
        tasks.unhurried_index.take_if(|index| Some(*index) <= last_index);
        let may_wait = is_expected && tasks.sent - tasks.written < limits::LOG_UNHURRIED_TASKS;
        if !may_wait {
            tasks.due = tasks.sent;
        }
        let must_wake = !may_wait && tasks.is_lingering;
        // A full queue waits for the thread, which needs the lock.
        drop(tasks);
        let sent = send();
        if must_wake {
            // Not before: it is to share the frame of those that have waited.
            self.hurried.notify_one();
        }
        sent
    }

    /// How many tasks are not on disk yet.
    pub fn queued(&self) -> u64 {
        let tasks = self.tasks();
        tasks.sent - tasks.written
    }

    /// Whether all that was sent is on disk, and nothing is expected that may wait.
    pub fn is_idle(&self) -> bool {
        let tasks = self.tasks();
        tasks.sent == tasks.written && tasks.unhurried_index.is_none()
    }

    /// For the log thread, which has a task: returns when that is due, or after `patience`.
    pub fn linger(&self, patience: Duration) {
        let may_wait = |tasks: &mut Tasks| tasks.due <= tasks.written;
        let mut tasks = self.tasks();
        if may_wait(&mut tasks) {
            tasks.is_lingering = true;
            let waited = self.hurried.wait_timeout_while(tasks, patience, may_wait);
            (tasks, _) = waited.unwrap_or_else(PoisonError::into_inner);
            tasks.is_lingering = false;
            // Also those for which the next frame has no room.
            tasks.due = tasks.sent;
        }
    }

    /// For the log thread: so many more tasks are on disk.
    pub fn wrote(&self, tasks: u64) {
        self.tasks().written += tasks;
    }

    fn tasks(&self) -> MutexGuard<'_, Tasks> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_due(pace: &SyncScheduler) -> bool {
        let tasks = pace.tasks();
        tasks.due > tasks.written
    }

    fn with_unhurried(appends: u64) -> SyncScheduler {
        let pace = SyncScheduler::default();
        for index in 1..=appends {
            pace.expect_unhurried(index);
            pace.send(Some(index), || ());
        }
        pace
    }

    #[test]
    fn only_what_is_expected_waits_and_not_much_of_it() {
        assert!(!is_due(&with_unhurried(limits::LOG_UNHURRIED_TASKS - 1)));
        assert!(is_due(&with_unhurried(limits::LOG_UNHURRIED_TASKS)));
        // A vote, other entries, and the same index once more, as from another leader.
        for last_index in [None, Some(2), Some(1)] {
            let pace = with_unhurried(1);
            pace.send(last_index, || ());
            assert!(is_due(&pace), "{last_index:?}");
        }
    }

    /// openraft answers a heartbeat when all before it is on disk, also what it had not yet handed to the log when that came.
    #[test]
    fn what_was_expected_before_somebody_hurried_does_not_wait() {
        let pace = SyncScheduler::default();
        pace.expect_unhurried(1);
        pace.hurry();
        pace.send(Some(1), || ());
        assert!(is_due(&pace));
    }

    #[test]
    fn the_thread_lingers_until_something_is_due_or_its_patience_ends() {
        let ways: [fn(&SyncScheduler); 2] = [SyncScheduler::hurry, |pace| pace.send(None, || ())];
        for make_due in ways {
            let pace = with_unhurried(1);
            std::thread::scope(|scope| {
                scope.spawn(|| pace.linger(Duration::MAX));
                while !pace.tasks().is_lingering {
                    std::thread::yield_now();
                }
                make_due(&pace);
            });
        }
        let pace = with_unhurried(2);
        pace.linger(Duration::ZERO);
        pace.wrote(1);
        assert!(is_due(&pace) && !pace.is_idle(), "the second one has waited as well");
        pace.wrote(1);
        assert!(pace.is_idle());
    }
}
