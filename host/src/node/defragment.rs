//! Defragmentation, asked for from outside; what it does to the files is `storage`'s.

use std::io;
use std::sync::Arc;

use super::Node;
use crate::metrics::metrics;

impl Node {
    /// Gives the disk space that the state no longer needs back to the file system, while the member goes on. One at a
    /// time; it is carried through though nobody waits for it any more.
    pub async fn defragment(self: &Arc<Self>) -> Result<(), String> {
        let node = self.clone();
        let work = tokio::spawn(async move {
            let _turn = node.defragmenting.lock().await;
            let _timer = metrics().maintenance.defragment_seconds.start_timer();
            let _inflight = Inflight::begin();
            let work = node.apply()?.begin_defragment().await?;
            let copying = tokio::task::spawn_blocking(move || {
                work.copy().map_err(io::Error::other)?;
                Ok::<_, io::Error>(work)
            });
            let work = copying.await.map_err(io::Error::other)??;
            node.apply()?.finish_defragment(work).await
        });
        match work.await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("this member is stopping".to_owned()),
        }
    }
}

/// Says that a defragmentation is under way, however it ends.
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
