//! Runs an online defragmentation. The copy is made on a blocking thread, and only its start and
//! the final switch of files run on the apply thread.

use std::io;
use std::time::Instant;

use instar_apply::ApplyThread;
use instar_env::thread::{sleep, spawn_blocking};
use instar_metrics::metrics;
use instar_storage::StorageError;

#[derive(Debug, thiserror::Error)]
pub enum DefragmentError {
    #[error("this member is stopping")]
    Stopping,
    #[error(transparent)]
    Copy(#[from] StorageError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Apply(#[from] io::Error),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// A caller is waiting.
    Full,
    /// After each chunk, the copy leaves the CPU and the disk to clients for as long as it took.
    Half,
}

/// Defragments the state. `apply` is called for each step, so that no handle keeps the apply
/// thread from exiting during the copy.
pub(super) async fn run(
    apply: impl Fn() -> io::Result<ApplyThread>,
    pace: Pace,
) -> Result<(), DefragmentError> {
    let _timer = metrics().maintenance.defragment_seconds.start_timer();
    let _inflight = Inflight::begin();
    let mut work = apply()?.begin_defragment().await?;
    let mut resumed = Instant::now();
    let pause = move || {
        if pace == Pace::Half {
            sleep(resumed.elapsed());
            resumed = Instant::now();
        }
    };
    let work = spawn_blocking(move || work.copy_paced(pause).map(|()| work)).await??;
    Ok(apply()?.finish_defragment(work).await?)
}

/// Sets the in-flight gauge until it is dropped.
struct Inflight;

impl Inflight {
    fn begin() -> Inflight {
        metrics().maintenance.defragmenting.set(1);
        Inflight
    }
}

impl Drop for Inflight {
    fn drop(&mut self) {
        metrics().maintenance.defragmenting.set(0);
    }
}
