//! Compiles uploaded components one at a time on a dedicated thread.
//!
//! There is no timeout: whether a component is accepted must not depend on how busy the member is.
//! Limits on its size bound the time instead.

use std::panic::{AssertUnwindSafe, catch_unwind};

use instar_env::mpsc::{SyncSender, sync_channel};
use instar_env::panics;
use instar_env::thread;

use crate::RuntimeError;
use crate::limits::COMPILATIONS;

type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct Compiler {
    /// The error is why the thread could not be started.
    jobs: Result<SyncSender<Job>, String>,
}

impl Compiler {
    /// The thread exits once this is dropped and its queued jobs are done.
    pub fn start() -> Self {
        let (jobs, queue) = sync_channel::<Job>(COMPILATIONS);
        let run = move || {
            panics::contain();
            for job in queue.iter() {
                // After a panic, the caller sees its channel disconnect.
                drop(catch_unwind(AssertUnwindSafe(job)));
            }
        };
        let thread = thread::spawn("compiler", run);
        let failed = |error| format!("the compiler thread did not start ({error}): restart it");
        Self { jobs: thread.map(|_| jobs).map_err(failed) }
    }

    /// Runs `compile` on the compiler thread and waits for the result.
    ///
    /// # Errors
    ///
    /// [`RuntimeError::CompilerBusy`] if the queue is full.
    pub fn run<T: Send + 'static>(
        &self,
        compile: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let jobs = self.jobs.as_ref().map_err(|reason| RuntimeError::Engine(reason.clone()))?;
        let (sender, result) = sync_channel(1);
        let job = move || drop(sender.send(compile()));
        jobs.try_send(Box::new(job)).map_err(|_| RuntimeError::CompilerBusy)?;
        result.recv().map_err(|_| RuntimeError::Invalid("the compiler panicked".to_owned()))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_is_a_local_error() {
        let (jobs, _never_run) = sync_channel::<Job>(0);
        let busy = Compiler { jobs: Ok(jobs) }.run(|| Ok(1)).expect_err("there is no room");
        assert!(matches!(busy, RuntimeError::CompilerBusy) && busy.is_local(), "{busy:?}");
    }

    #[test]
    fn compiler_panic_rejects_the_component() {
        let compiler = Compiler::start();
        let rejected = compiler.run(|| -> Result<(), RuntimeError> { panic!("compiler bug") });
        assert!(matches!(rejected, Err(RuntimeError::Invalid(_))), "{rejected:?}");
        assert_eq!(compiler.run(|| Ok(5)).ok(), Some(5));
    }
}
