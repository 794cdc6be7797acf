//! The thread that checks for a stalled disk (`disk_health`).
//!
//! It is a dedicated thread, because any other may be the one that is blocked on the disk.

use std::io;
use std::sync::{Arc, Weak};

use super::disk_health::{StallDetector, TICK};
use super::handle::RaftHandles;
use super::status::MemberStatus;
use crate::metrics::metrics;

/// Starts the thread, which exits when the handles are dropped.
pub fn start<R: Send + 'static>(
    shards: &Arc<RaftHandles<R>>,
    progress: Arc<MemberStatus>,
) -> io::Result<()> {
    let shards = Arc::downgrade(shards);
    std::thread::Builder::new().name("disk".into()).spawn(move || run(&shards, &progress)).map(drop)
}

fn run<R: Send + 'static>(shards: &Weak<RaftHandles<R>>, progress: &MemberStatus) {
    let mut detector = StallDetector::default();
    loop {
        std::thread::sleep(TICK);
        let Some(shards) = shards.upgrade() else { return };
        let is_stalled = detector.tick(&progress.disk);
        metrics().disk_stalled.set(is_stalled.into());
        if is_stalled && !progress.is_leader() {
            shards.time_out_all();
        }
    }
}
