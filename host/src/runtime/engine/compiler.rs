//! Compiles uploaded components one at a time on a dedicated thread, with a timeout.
//!
//! Compilation cannot be cancelled. After a timeout it keeps running and delays only the
//! compilations queued after it. Its result still goes into the cache.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use instar_config::limits::COMPILATIONS;

use crate::panics;
use crate::runtime::RuntimeError;

type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct Compiler {
    jobs: Option<SyncSender<Job>>,
    timeout: Duration,
}

impl Compiler {
    /// The thread exits once this is dropped and its queued jobs are done.
    pub fn start(timeout: Duration) -> Self {
        let (jobs, queue) = sync_channel::<Job>(COMPILATIONS);
        let run = move || {
            panics::contain();
            for job in queue {
                // After a panic, the caller sees its channel disconnect.
                drop(catch_unwind(AssertUnwindSafe(job)));
            }
        };
        let thread = std::thread::Builder::new().name("compiler".to_owned()).spawn(run);
        if let Err(error) = &thread {
            tracing::error!(%error, "cannot start the compiler thread; uploaded components cannot be compiled until this \
             member restarts");
        }
        Self { jobs: thread.is_ok().then_some(jobs), timeout }
    }

    /// Runs `compile` on the compiler thread and waits for the result.
    ///
    /// # Errors
    ///
    /// [`RuntimeError::CompileTime`] on timeout, which includes the time spent in the queue, or if
    /// the queue is full.
    pub fn run<T: Send + 'static>(
        &self,
        compile: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let timed_out = || RuntimeError::CompileTime { seconds: self.timeout.as_secs() };
        let jobs = self.jobs.as_ref().ok_or_else(timed_out)?;
        let (sender, result) = sync_channel(1);
        let waiting = Arc::new(());
        let is_awaited = Arc::downgrade(&waiting);
        let job = move || {
            // Skip the job if the caller has already timed out.
            if is_awaited.strong_count() > 0 {
                drop(sender.send(compile()));
            }
        };
        jobs.try_send(Box::new(job)).map_err(|_| timed_out())?;
        match result.recv_timeout(self.timeout) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => Err(timed_out()),
            Err(RecvTimeoutError::Disconnected) => {
                Err(RuntimeError::Invalid("the compiler panicked".to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn slow_compilation_times_out() {
        let compiler = Compiler::start(Duration::from_millis(50));
        let (release, held) = sync_channel::<()>(0);
        let slow = compiler.run(move || {
            // Blocks until the sender is dropped.
            Ok(held.iter().count())
        });
        assert!(matches!(slow, Err(RuntimeError::CompileTime { .. })), "{slow:?}");
        let queued = compiler.run(|| Ok(2));
        assert!(matches!(queued, Err(RuntimeError::CompileTime { .. })), "{queued:?}");
        for _ in 0..2 * COMPILATIONS {
            let rejected = compiler.run(|| Ok(3));
            assert!(matches!(rejected, Err(RuntimeError::CompileTime { .. })), "{rejected:?}");
        }
        drop(release);
        let long_timeout = Compiler { timeout: Duration::from_secs(20), ..compiler };
        let deadline = Instant::now() + long_timeout.timeout;
        let mut after = long_timeout.run(|| Ok(4)).ok();
        while after.is_none() && Instant::now() < deadline {
            std::thread::yield_now();
            after = long_timeout.run(|| Ok(4)).ok();
        }
        assert_eq!(after, Some(4));
    }

    #[test]
    fn compiler_panic_rejects_the_component() {
        let compiler = Compiler::start(Duration::from_secs(20));
        let rejected = compiler.run(|| -> Result<(), RuntimeError> { panic!("compiler bug") });
        assert!(matches!(rejected, Err(RuntimeError::Invalid(_))), "{rejected:?}");
        assert_eq!(compiler.run(|| Ok(5)).ok(), Some(5));
    }
}
