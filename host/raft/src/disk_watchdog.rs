//! The threads that check for a stalled disk (`disk_health`), and that measure the free disk space.
//!
//! Each job has a dedicated thread, because any thread that does other work may be blocked on the disk.

use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use instar_env::thread;
use instar_metrics::metrics;

use super::disk_health::{StallDetector, TICK};
use super::handle::RaftHandles;
use super::status::MemberStatus;

/// How often a tight disk is measured. Writes may be waiting for the result.
const TIGHT_INTERVAL: Duration = Duration::from_millis(50);

/// Starts the threads, which exit when the handles are dropped.
pub fn start<R: Send + 'static>(
    handles: &Arc<RaftHandles<R>>,
    status: Arc<MemberStatus>,
) -> io::Result<()> {
    let handles = Arc::downgrade(handles);
    status.budget.set_running(true);
    let measured = status.clone();
    let alive = handles.clone();
    thread::spawn("disk-space", move || measure_space(&alive, &measured))?;
    thread::spawn("disk", move || run(&handles, &status)).map(drop)
}

fn run<R: Send + 'static>(handles: &Weak<RaftHandles<R>>, status: &MemberStatus) {
    let mut detector = StallDetector::default();
    loop {
        thread::sleep(TICK);
        let Some(handles) = handles.upgrade() else { return };
        let stall = detector.tick(&status.disk);
        metrics().disk_stalled.set(stall.is_some().into());
        status.service.set_disk_stall(stall);
        if status.service.serving().cannot_follow().is_some() {
            handles.time_out_all();
        }
    }
}

fn measure_space<R>(handles: &Weak<RaftHandles<R>>, status: &MemberStatus) {
    let mut ticked_at = Instant::now();
    let (mut was_failing, mut held_reserve) = (false, true);
    while handles.strong_count() > 0 && status.budget.is_running() {
        let error = status.budget.maintain().err();
        if !was_failing && let Some(error) = &error {
            tracing::warn!(%error, "cannot measure or reserve disk space; another program may take all of it");
        }
        was_failing = error.is_some();
        if held_reserve && !status.budget.holds_reserve() {
            held_reserve = false;
            tracing::warn!(
                "the file system gives the reserve's files no space, so other programs can fill the disk and stop \
                 deletes too; give the member a volume of its own, or a ZFS dataset with a reservation"
            );
        }
        let elapsed = ticked_at.elapsed();
        ticked_at += elapsed;
        if status.room.tick(elapsed) {
            match status.room.shortage() {
                Some(shortage) => tracing::warn!("{shortage}"),
                None => tracing::info!("the disk has room again"),
            }
        }
        thread::sleep(if status.budget.is_tight() { TIGHT_INTERVAL } else { TICK });
    }
}
