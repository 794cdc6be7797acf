//! Notices a disk that has stopped completing writes.
//!
//! A thread of its own watches, because any other may be the one that hangs. It counts its own ticks instead of reading a
//! clock, so a process that was suspended does not blame its disk. The stall ends when the write does.
//!
//! A member with a stalled disk fails its health checks, neither votes nor answers heartbeats, and transfers leadership
//! (`elections`). Once it does not lead, it rejects requests that need the log, since it cannot follow it.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use instar_config::limits;

use super::handle::RaftHandles;
use super::status::MemberStatus;
use crate::metrics::metrics;

const TICK: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub struct DiskHealth {
    pub(super) log_writes: Writes,
    pub(super) state_writes: Writes,
    stall: ArcSwapOption<String>,
}

/// Counts the writes to one file.
#[derive(Debug, Default)]
pub struct Writes {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Writes {
    pub fn begin(&self) {
        self.begun.fetch_add(1, Ordering::AcqRel);
    }

    pub fn end(&self) {
        self.ended.fetch_add(1, Ordering::AcqRel);
    }
}

impl DiskHealth {
    /// An operator-facing description of the stall, or `None` if the disk is healthy.
    pub fn stall(&self) -> Option<Arc<String>> {
        self.stall.load_full()
    }
}

/// Measures how long the oldest write to one file has been in flight.
#[derive(Default)]
struct WriteTimer {
    ended: u64,
    duration: Duration,
}

impl WriteTimer {
    fn tick(&mut self, writes: &Writes) -> Duration {
        let ended = writes.ended.load(Ordering::Acquire);
        let is_waiting = ended == self.ended && writes.begun.load(Ordering::Acquire) > ended;
        self.duration = if is_waiting { self.duration + TICK } else { Duration::ZERO };
        self.ended = ended;
        self.duration
    }
}

/// Starts the thread, which ends with the member.
pub fn watch<R: Send + 'static>(
    shards: &Arc<RaftHandles<R>>,
    progress: Arc<MemberStatus>,
) -> io::Result<()> {
    let shards = Arc::downgrade(shards);
    std::thread::Builder::new().name("disk".into()).spawn(move || run(&shards, &progress)).map(drop)
}

fn run<R: Send + 'static>(shards: &Weak<RaftHandles<R>>, progress: &MemberStatus) {
    let disk = &progress.disk;
    let (mut log, mut state) = (WriteTimer::default(), WriteTimer::default());
    loop {
        std::thread::sleep(TICK);
        let Some(shards) = shards.upgrade() else { return };
        let files = [
            ("raft log", log.tick(&disk.log_writes), limits::LOG_STALL),
            ("state", state.tick(&disk.state_writes), limits::STATE_STALL),
        ];
        let stalled = files.into_iter().find(|(_, waited, limit)| waited >= limit);
        match (stalled, disk.stall().is_some()) {
            (Some((file, _, limit)), false) => {
                let reason = format!(
                    "the disk is stalled: a write to the {file} has not completed in {limit:?}; check the \
                     disk, and use another member meanwhile"
                );
                tracing::warn!("{reason}");
                disk.stall.store(Some(Arc::new(reason)));
            }
            (None, true) => {
                tracing::info!("the disk completes writes again");
                disk.stall.store(None);
            }
            _ => {}
        }
        metrics().disk_stalled.set(stalled.is_some().into());
        if stalled.is_some() && !progress.is_leader() {
            shards.time_out_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfinished_write_accumulates_time() {
        let (writes, mut timer) = (Writes::default(), WriteTimer::default());
        assert_eq!(timer.tick(&writes), Duration::ZERO);
        writes.begin();
        assert_eq!([timer.tick(&writes), timer.tick(&writes)], [TICK, 2 * TICK]);
        // A disk that is always busy but makes progress is not stalled.
        writes.end();
        writes.begin();
        assert_eq!(timer.tick(&writes), Duration::ZERO);
        writes.end();
        assert_eq!([timer.tick(&writes), timer.tick(&writes)], [Duration::ZERO; 2]);
    }
}
