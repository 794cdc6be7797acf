//! Counts the state's *heavy* checkpoints, which are those with many rewritten pages. The background work
//! that causes them waits for them, so that it does not outpace the disk.

use std::sync::Arc;

use tokio::sync::watch;

use crate::disk_health::DiskHealth;

#[derive(Debug)]
pub struct Checkpoints {
    counts: watch::Sender<Counts>,
    disk: Arc<DiskHealth>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    begun: u64,
    /// Completed or failed.
    ended: u64,
}

/// Marks a checkpoint of the state as in progress until dropped.
pub struct CheckpointGuard {
    checkpoints: Arc<Checkpoints>,
    is_heavy: bool,
}

impl Drop for CheckpointGuard {
    fn drop(&mut self) {
        self.checkpoints.disk.state_writes().end();
        self.checkpoints.counts.send_modify(|counts| counts.ended += u64::from(self.is_heavy));
    }
}

impl Checkpoints {
    pub fn new(disk: Arc<DiskHealth>) -> Self {
        Self { counts: watch::Sender::default(), disk }
    }

    /// Waits until the heavy checkpoints that are in progress now have ended.
    pub async fn wait_ended(&self) {
        let mut counts = self.counts.subscribe();
        let begun = counts.borrow().begun;
        // The sender lives as long as `self`.
        drop(counts.wait_for(|counts| counts.ended >= begun).await);
    }

    /// The number of heavy checkpoints that have ended.
    pub fn ended(&self) -> u64 {
        self.counts.borrow().ended
    }

    /// Returns a guard to hold while the state is being persisted.
    pub fn begin(self: &Arc<Self>, is_heavy: bool) -> CheckpointGuard {
        self.disk.state_writes().begin();
        self.counts.send_modify(|counts| counts.begun += u64::from(is_heavy));
        CheckpointGuard { checkpoints: self.clone(), is_heavy }
    }
}
