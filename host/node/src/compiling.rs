//! Reports in the serving state that a member applies no entries while it compiles a component.

use std::sync::Arc;
use std::time::Duration;

use instar_raft::MemberStatus;
use tokio::sync::watch;

/// Loading cached code takes less, and must not send clients away.
const DELAY: Duration = Duration::from_millis(500);

/// `compiling` counts the compilations. Runs on the Raft runtime until it shuts down.
pub(crate) async fn report(mut compiling: watch::Receiver<usize>, status: Arc<MemberStatus>) {
    while compiling.wait_for(|count| *count > 0).await.is_ok() {
        let mut applied = status.indices.applied();
        while tokio::time::timeout(DELAY, compiling.wait_for(|count| *count == 0)).await.is_err() {
            // A query may compile a disabled module, while entries are still applied.
            let before = std::mem::replace(&mut applied, status.indices.applied());
            status.service.set_compiling(before == applied && applied < status.indices.committed());
        }
        status.service.set_compiling(false);
    }
}
