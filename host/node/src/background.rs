//! Runs long work that no client waits for on a thread of low priority.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use instar_env::panics;
use instar_env::{simulator, thread};

/// A quarter of a contended core. With less, the work takes many minutes on a busy member.
const NICENESS: i32 = 5;

/// Tells the work that its result is no longer wanted.
#[derive(Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Call it between two steps.
    pub fn check(&self) -> ControlFlow<()> {
        // A real thread is preempted, and would lose the rest of its time slice at each step.
        if let Some(simulator) = simulator::current() {
            simulator.step_ended();
        }
        if self.0.load(Ordering::Relaxed) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

struct CancelOnDrop(Cancellation);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the result of `work`. Dropping the future cancels it, and the runtime waits for its thread
/// before it stops.
///
/// # Errors
/// The thread cannot start, or has panicked.
pub async fn run<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce(&Cancellation) -> T + Send + 'static,
) -> io::Result<T> {
    let guard = CancelOnDrop(Cancellation::default());
    let cancellation = guard.0.clone();
    let lowered = move || {
        panics::contain();
        if let Err(error) = thread::nice(NICENESS) {
            tracing::warn!(%error, name, "cannot lower the priority of a thread");
        }
        work(&cancellation)
    };
    let panicked = || io::Error::other("it panicked: see this member's log");
    // A thread of the pool could not raise its priority again.
    let joined = thread::spawn_blocking(move || {
        thread::spawn(name, lowered)?.join().map_err(|_| panicked())
    });
    joined.await.map_err(|_| panicked())?
}
