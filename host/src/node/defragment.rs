//! Runs an online defragmentation. The copy is made on a blocking thread, and only its start and
//! the final switch of files run on the apply thread.

use std::io;

use instar_storage::StorageError;

use crate::apply::ApplyThread;
use crate::metrics::metrics;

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

/// Defragments the state. `apply` is called for each step, so that no handle keeps the apply
/// thread from exiting during the copy.
pub(super) async fn run(
    apply: impl Fn() -> io::Result<ApplyThread>,
) -> Result<(), DefragmentError> {
    let _timer = metrics().maintenance.defragment_seconds.start_timer();
    let _inflight = Inflight::begin();
    let work = apply()?.begin_defragment().await?;
    let work = tokio::task::spawn_blocking(move || work.copy().map(|_| work)).await??;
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
