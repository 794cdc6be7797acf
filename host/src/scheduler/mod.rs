//! Decides in which order the requests of clients run, so that a client with a heavy load slows
//! only itself.
//!
//! ```text
//! request ─> Client (identity, weight, rate limit) ─> the Gate for its Work ─> Slot ─> it runs
//! ```
//!
//! | Class | Work | How it is scheduled |
//! |---|---|---|
//! | Urgent | Raft, health checks, keep-alives, lease expiry | It never comes here |
//! | Small | Small writes and reads, live watch events | Writes and range reads have a gate each |
//! | Large | Large writes and reads, watch history, backups, module queries | Gates of their own |
//!
//! A request waits only for others at its gate, and each gate has its own capacity, so no class
//! starves. The classes meet in the Raft log and on the CPU. There the large class gives way: it
//! has few bytes in the log while small requests arrive, and yields the CPU after each slice.
//!
//! - The scheduler only delays requests. It runs none, and nothing replicated depends on it.
//! - A request is refused only if its queue is full, or if it is a write that waits until the
//!   request timeout. In both cases it has had no effect.
//! - Dropping the future of a waiting request removes it from its queue.
//! - A [`Slot`] is the one record of a request's client, queue time and cost.

mod client;
mod fair_queue;
mod gate;
mod rate_limit;
mod read;
mod refused;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use instar_config::{ClientLimit, limits};
use instar_env::tunable;
use tokio::time::Instant;

use self::client::Users;
pub use self::client::{Client, ClientId};
use self::fair_queue::Limits;
use self::gate::Gate;
pub use self::gate::{Memory, Slot};
use self::read::LargeReads;
pub use self::read::{Interrupted, Read};
pub use self::refused::Refused;
use crate::metrics::{QueueMetrics, metrics};

/// What a request is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Reads a few rows on its API thread. Only a rate limit delays it.
    PointRead,
    /// Reads a range, whose size is not known yet: see [`Read`].
    RangeRead,
    LargeRead,
    /// Reads a page of history for lagging watchers, which counts as one slice of a large read.
    WatchPage,
    /// Proposes a request of this size.
    Write {
        bytes: usize,
    },
    ModuleQuery,
    /// One step of a search by the Browse service.
    ScanStep,
    Backup,
}

/// The scheduler of one member.
pub struct Scheduler {
    cores: usize,
    request_timeout: Duration,
    users: Users,
    small_writes: Arc<Gate>,
    large_writes: Arc<Gate>,
    small_reads: Arc<Gate>,
    large_reads: Arc<Gate>,
    /// The large reads that are running a slice: one per core.
    slices: Arc<Gate>,
    module_queries: Arc<Gate>,
    scans: Arc<Gate>,
    backups: Arc<Gate>,
    /// Whether a small request has arrived since the last large write.
    has_seen_small: AtomicBool,
    /// Until then, large writes have the lower share.
    busy_until: Mutex<Instant>,
    rate_metrics: QueueMetrics,
}

impl Scheduler {
    /// `request_timeout` limits how long a write waits.
    pub fn new(cores: usize, request_timeout: Duration, limits: &[ClientLimit]) -> Arc<Scheduler> {
        let gate = |class, queue, limits, unscheduled| {
            Gate::new(limits, unscheduled, metrics().scheduler.queue(class, queue))
        };
        let writes = tunable!(limits::SMALL_WRITES_SHARE_BYTES);
        let small_writes = Limits::new(writes, writes + writes / 2, limits::WAITING_WRITES_BYTES);
        let waiting = tunable!(limits::WAITING_REQUESTS);
        let reads = cores * limits::SMALL_READS_SHARE;
        let large_share = large_reads_share(cores);
        let large_reads = Limits {
            memory_bytes: limits::RESPONSES_BYTES,
            memory_share_bytes: tunable!(limits::RESPONSES_SHARE_BYTES),
            ..Limits::new(large_share, 2 * large_share, waiting)
        };
        // One client leaves room for another, if there is room for two.
        let all_but_one = |all: usize| Limits::new((all - 1).max(1), all, waiting);
        Arc::new(Scheduler {
            cores,
            request_timeout,
            users: Users::new(limits),
            small_writes: gate("small", "writes", small_writes, writes / 2),
            large_writes: gate("large", "writes", large_write_limits(false), 0),
            small_reads: gate("small", "reads", Limits::new(reads, 2 * reads, waiting), reads / 2),
            large_reads: gate("large", "reads", large_reads, 0),
            // Its queue is bounded by the number of threads.
            slices: gate("large", "slices", Limits::new(cores, cores, usize::MAX), 0),
            module_queries: gate("large", "module_queries", all_but_one(limits::MODULE_QUERIES), 0),
            scans: gate("large", "scans", all_but_one(limits::BROWSE_SCAN_THREADS), 0),
            backups: gate("large", "backups", all_but_one(limits::CLIENT_SNAPSHOTS), 0),
            has_seen_small: AtomicBool::new(false),
            busy_until: Mutex::new(Instant::now()),
            rate_metrics: metrics().scheduler.queue("any", "rate_limit"),
        })
    }

    /// The threads that range reads need: one for each large read, and half as many for the others.
    pub fn read_threads(&self) -> usize {
        3 * large_reads_share(self.cores)
    }

    /// The reads that wait to start.
    pub fn waiting_reads(&self) -> usize {
        self.small_reads.waiting() + self.large_reads.waiting()
    }

    /// A user as a client, with its weight and rate limit. `roles` is called only if a limit names
    /// a role, and then once per user and `auth_revision`.
    ///
    /// # Errors
    /// Those of `roles`.
    pub fn user<E>(
        &self,
        name: Arc<str>,
        auth_revision: u64,
        roles: impl FnOnce(&str) -> Result<Vec<String>, E>,
    ) -> Result<Client, E> {
        self.users.client(name, auth_revision, roles)
    }

    /// Waits until a new request may run. It counts towards the client's rate limit.
    ///
    /// # Errors
    /// The queue is full, or a write has waited until the request timeout.
    pub async fn admit(&self, client: Client, work: Work) -> Result<Slot, Refused> {
        let Some(rate_limit) = client.rate_limit() else { return self.resume(client, work).await };
        let limited = async {
            let waited = rate_limit.wait(&self.rate_metrics).await?;
            let mut slot = self.resume(client.clone(), work).await?;
            slot.add_queue_time(waited);
            Ok(slot)
        };
        // Boxed, to keep the future small for clients without a limit.
        Box::pin(self.with_timeout(work, limited)).await
    }

    /// Like [`Self::admit`], for a later part of a request. No rate limit applies.
    ///
    /// # Errors
    /// As for [`Self::admit`].
    pub async fn resume(&self, client: Client, work: Work) -> Result<Slot, Refused> {
        let Some((gate, size)) = self.gate(work) else { return Ok(Slot::free(client)) };
        match gate.try_enter(client, size) {
            Ok(slot) => Ok(slot),
            // Boxed, to keep the future small for requests that do not wait.
            Err(client) => Box::pin(self.with_timeout(work, gate.enter(client, size))).await,
        }
    }

    /// Paces a read that has a slot for [`Work::RangeRead`] or [`Work::LargeRead`]. The read is
    /// abandoned once the second value is dropped.
    pub fn read(&self, slot: Slot, may_become_large: bool) -> (Read, Arc<()>) {
        let gates = LargeReads { reads: self.large_reads.clone(), slices: self.slices.clone() };
        Read::new(gates, slot, may_become_large)
    }

    /// The gate for some work, and how much of its capacity the work takes.
    fn gate(&self, work: Work) -> Option<(&Arc<Gate>, usize)> {
        Some(match work {
            Work::PointRead => {
                self.note_small_request();
                return None;
            }
            Work::RangeRead => {
                self.note_small_request();
                (&self.small_reads, 1)
            }
            Work::Write { bytes } if bytes <= limits::SMALL_WRITE_BYTES => {
                self.note_small_request();
                (&self.small_writes, bytes + limits::WRITE_OVERHEAD_BYTES)
            }
            Work::Write { bytes } => {
                self.large_writes.resize(large_write_limits(self.is_busy()));
                (&self.large_writes, bytes + limits::WRITE_OVERHEAD_BYTES)
            }
            Work::LargeRead => (&self.large_reads, 1),
            Work::WatchPage => (&self.slices, 1),
            Work::ModuleQuery => (&self.module_queries, 1),
            Work::ScanStep => (&self.scans, 1),
            Work::Backup => (&self.backups, 1),
        })
    }

    /// Without a leader no write ends, so those that wait behind them must time out too.
    async fn with_timeout(
        &self,
        work: Work,
        admitted: impl Future<Output = Result<Slot, Refused>>,
    ) -> Result<Slot, Refused> {
        match work {
            Work::Write { .. } => tokio::time::timeout(self.request_timeout, admitted)
                .await
                .unwrap_or(Err(Refused::TimedOut)),
            _ => admitted.await,
        }
    }

    fn note_small_request(&self) {
        // Read first, so that threads do not take the cache line from each other.
        if !self.has_seen_small.load(Ordering::Relaxed) {
            self.has_seen_small.store(true, Ordering::Relaxed);
        }
    }

    /// Whether small requests have arrived recently. Only large writes pay for reading the clock.
    fn is_busy(&self) -> bool {
        let now = Instant::now();
        let until = self.busy_until.lock();
        let mut until = until.unwrap_or_else(PoisonError::into_inner);
        if self.has_seen_small.swap(false, Ordering::Relaxed) {
            *until = now + limits::LARGE_WRITES_BUSY_TIME;
        }
        now < *until
    }
}

fn large_reads_share(cores: usize) -> usize {
    cores.min(limits::LARGE_READS_SHARE)
}

fn large_write_limits(is_busy: bool) -> Limits {
    let share = if is_busy {
        limits::LARGE_WRITES_BUSY_SHARE_BYTES
    } else {
        limits::LARGE_WRITES_SHARE_BYTES
    };
    Limits::new(share, 2 * share, limits::WAITING_WRITES_BYTES)
}
