//! Threads, and the ways in which they wait.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{io, thread};

use crate::mpsc;
use crate::simulator::{self, Simulator};

/// The loop of a thread, one step at a time. The operating system or the simulator decides when
/// the next step runs.
pub trait Steps: Send + 'static {
    /// Waits for work, and does one unit of it. `Break` ends the thread.
    fn step(&mut self) -> ControlFlow<()>;

    /// Runs after the last step.
    fn finish(self)
    where
        Self: Sized,
    {
    }
}

/// The right to wait for a thread. Dropping it detaches the thread.
#[derive(Debug)]
pub struct JoinHandle<T>(Joining<T>);

#[derive(Debug)]
enum Joining<T> {
    Real(thread::JoinHandle<T>),
    Simulated(parking_lot::Mutex<mpsc::Receiver<thread::Result<T>>>),
}

impl<T> JoinHandle<T> {
    /// Waits for the thread's result.
    ///
    /// # Errors
    /// The thread panicked.
    pub fn join(self) -> thread::Result<T> {
        match self.0 {
            Joining::Real(thread) => thread.join(),
            Joining::Simulated(result) => {
                let result = result.into_inner().recv().ok();
                result.unwrap_or_else(|| Err(Box::new("the thread was never started")))
            }
        }
    }
}

/// Starts a thread.
pub fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    start(thread::Builder::new(), name, work)
}

/// Starts a thread whose stack does not depend on `RUST_MIN_STACK`.
pub fn spawn_with_stack<T: Send + 'static>(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    start(thread::Builder::new().stack_size(stack_bytes), name, work)
}

/// Starts a thread that runs `steps` to their end.
pub fn spawn_steps(name: &str, mut steps: impl Steps) -> io::Result<JoinHandle<()>> {
    spawn(name, move || {
        while steps.step().is_continue() {
            if let Some(simulator) = simulator::current() {
                simulator.step_ended();
            }
        }
        steps.finish();
    })
}

fn start<T: Send + 'static>(
    builder: thread::Builder,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let Some(simulator) = simulator::current() else {
        return builder.name(name.to_owned()).spawn(work).map(Joining::Real).map(JoinHandle);
    };
    let (sender, result) = mpsc::sync_channel(1);
    // Sending fails if the thread is detached.
    let work = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
    simulator.spawn(name, Box::new(work));
    Ok(JoinHandle(Joining::Simulated(result.into())))
}

/// Runs blocking work on another thread of the current runtime.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    let Some(simulator) = simulator::current() else { return tokio::task::spawn_blocking(work) };
    let (sender, result) = tokio::sync::oneshot::channel();
    let work = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
    simulator.spawn("blocking", Box::new(work));
    tokio::spawn(async move {
        match result.await {
            Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
            // The member has crashed.
            Err(_) => std::future::pending().await,
        }
    })
}

/// Runs `work` on each input, on a thread each, and returns the results in order.
pub fn map_in_parallel<I: Send, T: Send>(
    name: &str,
    inputs: impl Iterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> io::Result<Vec<thread::Result<T>>> {
    if simulator::current().is_some() {
        return Ok(inputs.map(|input| Ok(work(input))).collect());
    }
    thread::scope(|scope| {
        let work = &work;
        let spawn = |input| {
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, move || work(input))
        };
        let threads: Vec<_> = inputs.map(spawn).collect::<io::Result<_>>()?;
        Ok(threads.into_iter().map(thread::ScopedJoinHandle::join).collect())
    })
}

/// The number of CPUs that this process may use, by its affinity and its control group's quota.
pub fn cores() -> usize {
    let real = || thread::available_parallelism().map_or(1, usize::from);
    simulator::current().map_or_else(real, Simulator::cores)
}

/// Adds to the calling thread's nice value. On Linux, each thread has its own.
pub fn nice(increment: i32) -> io::Result<()> {
    if simulator::current().is_none() {
        rustix::process::nice(increment)?;
    }
    Ok(())
}

/// Whether a thread may wait while it is in a call of a guest. wasmtime keeps its calls in a
/// thread-local stack, which all threads of a simulation share.
pub fn may_wait_in_guest() -> bool {
    simulator::current().is_none()
}

/// Lets another thread have the CPU, if one is waiting for it.
pub fn yield_now() {
    match simulator::current() {
        Some(simulator) => simulator.step_ended(),
        None => thread::yield_now(),
    }
}

pub fn sleep(duration: Duration) {
    match simulator::current() {
        Some(simulator) => drop(simulator.block_until(duration, &mut || false)),
        None => thread::sleep(duration),
    }
}

/// Blocks until a future completes that needs no runtime, such as an operation on a channel.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(thread::Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    if let Some(simulator) = simulator::current() {
        return wait_simulated(simulator, future);
    }
    let (mut future, waker) = (pin!(future), Waker::from(Arc::new(Unpark(thread::current()))));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

pub(crate) fn wait_simulated<T>(simulator: &dyn Simulator, future: impl Future<Output = T>) -> T {
    let (mut future, mut output) = (pin!(future), None);
    simulator.block_on(&mut |context| future.as_mut().poll(context).map(|it| output = Some(it)));
    output.expect("`block_on` returns only when the future is ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Countdown(u32, mpsc::SyncSender<u32>);

    impl Steps for Countdown {
        fn step(&mut self) -> ControlFlow<()> {
            self.0 -= 1;
            if self.0 == 1 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn finish(self) {
            self.1.send(self.0).expect("the test waits");
        }
    }

    #[test]
    fn steps_run_until_one_breaks_and_then_finish() {
        let (sender, left) = mpsc::sync_channel(1);
        spawn_steps("test", Countdown(5, sender)).expect("a thread").join().expect("no panic");
        assert_eq!(left.recv(), Ok(1));
    }

    #[test]
    fn waiting_thread_is_woken_by_another() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let send_all = move || (0..100).try_for_each(|number| wait(sender.send(number)));
        let thread = spawn("test", send_all).expect("a thread");
        let received: Vec<u32> = std::iter::from_fn(|| wait(receiver.recv())).collect();
        assert_eq!(received, Vec::from_iter(0..100));
        assert!(matches!(thread.join(), Ok(Ok(()))));
    }
}
