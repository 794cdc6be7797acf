//! The thread that checks for a stalled disk (`disk_health`).
//!
//! It is a dedicated thread, because any other may be the one that is blocked on the disk.

use std::io;
use std::sync::{Arc, Weak};

use instar_env::thread;
use instar_metrics::metrics;

use super::disk_health::{StallDetector, TICK};
use super::handle::RaftHandles;
use super::status::MemberStatus;

/// Starts the thread, which exits when the handles are dropped.
pub fn start<R: Send + 'static>(
    handles: &Arc<RaftHandles<R>>,
    status: Arc<MemberStatus>,
) -> io::Result<()> {
    let handles = Arc::downgrade(handles);
    thread::spawn("disk", move || run(&handles, &status)).map(drop)
}

fn run<R: Send + 'static>(handles: &Weak<RaftHandles<R>>, status: &MemberStatus) {
    let mut detector = StallDetector::default();
    loop {
        thread::sleep(TICK);
        let Some(handles) = handles.upgrade() else { return };
        let is_stalled = detector.tick(&status.disk);
        metrics().disk_stalled.set(is_stalled.into());
        if is_stalled && !status.leader.is_leader() {
            handles.time_out_all();
        }
    }
}
