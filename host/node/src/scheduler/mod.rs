//! Decides in which order the requests of clients run, so that a client with a heavy load slows
//! only itself.
//!
//! ```text
//! request ─> Client (identity, weight, rate limits) ─> the Gate for its Work ─> Slot ─> it runs
//! ```
//!
//! | Class | Work | How it is scheduled |
//! |---|---|---|
//! | Urgent | Raft, health checks, keep-alives, lease expiry | It never comes here |
//! | Small | Small writes and reads, live watch events | Writes and range reads have a gate each |
//! | Large | Large writes and reads, watch history, backups, module queries | Gates of their own |
//!
//! A *gate* is a fair queue with a limit on the work in flight. A request waits only for other requests at its own
//! gate, and each gate has its own capacity, so no class starves. The classes still compete for the Raft log and
//! the CPU, where small requests have priority: few bytes of large writes may be in flight while small requests
//! arrive, and a large read yields the CPU after each slice of its work.
//!
//! - A write's size includes the work that applying it is expected to take. A request of a few
//!   bytes, such as a range delete, can therefore count as large.
//! - The scheduler only delays requests. It runs none, and nothing replicated depends on it.
//! - A request is delayed only to protect other requests. A [`Connection`] that reads its responses slowly delays
//!   only its own reads, and the gates for writes admit more while the cluster has spare capacity (`write_window`).
//! - A request is refused only if its queue is full, if it is a write that waits until the
//!   request timeout, or if the member has no memory for its response. It has then had no effect.
//! - Dropping the future of a waiting request removes it from its queue.
//! - A [`Slot`] is the one record of a request's client, queue time and cost.
//!
//! # Shares
//!
//! Within a queue, clients get equal shares, measured by the time that their reads take and the bytes that they
//! transfer. A request waits while its client, or all clients together, have this much in flight. `crate::limits` has
//! the reasons.
//!
//! | Queue | For one client | For all clients |
//! |---|---|---|
//! | Small `writes` | 4 MiB, counting 1 KiB extra per write | 6 to 8 MiB |
//! | Small `reads` | 16 range reads per client thread | 32 to 40 per client thread |
//! | Large `writes` | 16 MiB, or 2 MiB while small requests arrive | Twice that |
//! | Large `reads`; `huge_reads` | One per client thread, up to 12, or fewer with little memory | 1.5 times that |
//! | `slices`, including watch history | One per client thread | The same |
//! | `module_queries`; `backups` | 3 | 4 |
//! | `scans` | One step of a search | The same |
//! | `passwords`, and `logins` before it | One check per two client threads | The same |
//! | `peer_queries` | 8 | No limit |
//!
//! For password checks, users take turns, and so do the addresses that give one user's name.
//!
//! # The cost of other work
//!
//! - A permission check usually takes one index lookup. For a denied key, or a user with fewer than eight roles, it takes
//!   up to one for each role. Its cost does not grow with the number of permissions in a role, or with the number of
//!   keys attached to a lease.
//! - Counting the keys in a range takes logarithmic time at the current revision. The same holds at a recent revision,
//!   because each member remembers the last 1 MiB of keys that were created or deleted since it started. At an older
//!   revision, a count may scan the keys. A paged list does that at most once on each member, because the member
//!   remembers the counts of about its last 1,000 pages.
//! - The time of a range delete grows with the number and length of its keys. It reads their values only for `prev_kv`,
//!   or for a module that reacts to those keys.
//! - The member's caches grow with the state file, except during a backup or another long read.

mod allowance;
mod client;
mod connection;
mod fair_queue;
mod gate;
mod module_costs;
mod rate_limit;
mod read;
mod refused;
mod tenants;
#[cfg(test)]
mod tests;
mod work;
mod write_window;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use instar_config::{Caches, ClientLimit};
use instar_env::tunable;
use instar_metrics::{QueueMetrics, metrics};
use instar_raft::MemberStatus;
use instar_runtime::{Claim, ResponseMemory, Shortage};
use tokio::time::Instant;

pub use self::allowance::{Allowance, Permit};
use self::client::Users;
pub use self::client::{Client, ClientId};
pub use self::connection::{Connection, Reservation, hold_until_sent, with_claim};
use self::fair_queue::Limits;
use self::gate::Gate;
pub use self::gate::Slot;
use self::module_costs::ModuleCosts;
use self::rate_limit::Throttled;
use self::read::ReadGates;
pub use self::read::{Interrupted, Read, Unsent};
pub use self::refused::Refused;
pub use self::tenants::{Tenant, Tenants, UserKind};
pub use self::work::{Work, WriteCost};
use self::write_window::WriteWindow;
use crate::limits;

/// The scheduler of one member.
pub struct Scheduler {
    /// The limits of the gate for large reads. The gate for huge reads has the same limits, counted separately.
    large_read_limits: Limits,
    response_memory: Arc<ResponseMemory>,
    request_timeout: Duration,
    status: Arc<MemberStatus>,
    users: Users,
    small_writes: Arc<Gate>,
    large_writes: Arc<Gate>,
    small_reads: Arc<Gate>,
    reads: ReadGates,
    module_queries: Arc<Gate>,
    scans: Arc<Gate>,
    backups: Arc<Gate>,
    peer_queries: Arc<Gate>,
    /// Limits the logins per pair of address and user name, so that one address cannot fill that user's queue.
    logins: Arc<Gate>,
    /// Shares the CPU time of bcrypt among the users.
    passwords: Arc<Gate>,
    small_requests: Arc<SmallRequests>,
    module_costs: ModuleCosts,
    throttled: Throttled,
    apply_metrics: QueueMetrics,
}

impl Scheduler {
    /// `request_timeout` limits how long a write waits.
    pub fn new(
        cores: usize,
        caches: &Caches,
        request_timeout: Duration,
        limits: &[ClientLimit],
        status: Arc<MemberStatus>,
    ) -> Arc<Scheduler> {
        let responses_bytes = caches.in_flight_bytes();
        let queue = |class, queue| metrics().scheduler.queue(class, queue);
        let gate = |name, limits| Gate::new(limits, 0, queue("large", name));
        let writes = tunable!(limits::SMALL_WRITES_SHARE_BYTES);
        let small_writes = Limits::new(writes, writes + writes / 2, limits::WAITING_WRITES_BYTES);
        let small_writes = WriteWindow::new(move || small_writes);
        let small_requests = Arc::new(SmallRequests::new());
        let recent = small_requests.clone();
        let large_writes = WriteWindow::new(move || large_write_limits(recent.are_recent()));
        let waiting = tunable!(limits::WAITING_REQUESTS);
        let reads = cores * limits::SMALL_READS_SHARE;
        let small_reads = Limits::new(reads, 2 * reads, waiting);
        // One client may use all slots but one, so that a second client can start, unless there is only one slot.
        let all_but_one = |all: usize| Limits::new((all - 1).max(1), all, waiting);
        let large_read_limits = large_read_limits(cores, responses_bytes);
        // Half of the CPUs stay free for authenticated clients.
        let hashers = (cores / 2).max(1);
        Arc::new(Scheduler {
            large_read_limits,
            response_memory: ResponseMemory::new(caches.response_bytes()),
            request_timeout,
            status,
            users: Users::new(limits),
            small_writes: Gate::for_writes(small_writes, writes / 2, queue("small", "writes")),
            large_writes: Gate::for_writes(large_writes, 0, queue("large", "writes")),
            small_reads: Gate::new(small_reads, reads / 2, queue("small", "reads")),
            reads: ReadGates {
                large: gate("reads", large_read_limits),
                huge: gate("huge_reads", large_read_limits),
                // Its queue is bounded by the number of threads.
                slices: gate("slices", Limits::new(cores, cores, usize::MAX)),
            },
            module_queries: gate("module_queries", all_but_one(limits::MODULE_QUERIES)),
            scans: gate("scans", all_but_one(limits::BROWSE_SCAN_THREADS)),
            backups: gate("backups", all_but_one(limits::CLIENT_SNAPSHOTS)),
            peer_queries: gate(
                "peer_queries",
                Limits::new(limits::PEER_QUERIES_SHARE, usize::MAX, waiting),
            ),
            logins: gate("logins", Limits::new(hashers + 1, usize::MAX, waiting)),
            passwords: gate("passwords", Limits::new(hashers, hashers, waiting)),
            small_requests,
            module_costs: ModuleCosts::default(),
            throttled: Throttled {
                bytes: Allowance::new(responses_bytes / limits::THROTTLED_WRITES_DIVISOR),
                metrics: queue("any", "rate_limit"),
            },
            apply_metrics: queue("any", "apply"),
        })
    }

    /// The threads that range reads need: one for each large or huge read, and some for the others.
    pub fn read_threads(&self) -> usize {
        let large = self.large_read_limits;
        2 * large.capacity + large.share
    }

    pub fn response_memory(&self) -> &Arc<ResponseMemory> {
        &self.response_memory
    }

    /// Waits until a response that has run short of memory can be built again.
    ///
    /// # Errors
    /// The response is too large, or no client has taken its response for the request timeout.
    pub async fn wait_for_memory(&self, claim: &Claim, shortage: Shortage) -> Result<(), Refused> {
        let Shortage::Taken { wanted_bytes } = shortage else {
            return Err(Refused::TooLarge { largest_bytes: self.response_memory.largest_bytes() });
        };
        let (mut finished, mut since) = (self.response_memory.finished_responses(), Instant::now());
        while !claim.try_reserve(wanted_bytes) {
            let now_finished = self.response_memory.finished_responses();
            if std::mem::replace(&mut finished, now_finished) != now_finished {
                since = Instant::now();
            } else if since.elapsed() > self.request_timeout {
                return Err(Refused::NoMemory);
            }
            tokio::time::sleep(limits::RESPONSE_MEMORY_POLL).await;
        }
        Ok(())
    }

    /// The reads that wait to start.
    pub fn waiting_reads(&self) -> usize {
        self.small_reads.waiting() + self.reads.large.waiting() + self.reads.huge.waiting()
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

    /// A client that is not a user, with its weight and rate limit.
    pub fn unauthenticated(&self, id: ClientId) -> Client {
        self.users.other(id)
    }

    /// Waits until a new request may run. It counts towards the rate limits of the client and its tenant.
    ///
    /// # Errors
    /// The queue is full, or a write has waited until the request timeout.
    pub async fn admit(&self, client: Client, work: Work) -> Result<Slot, Refused> {
        if !client.has_rate_limit(work) {
            return self.resume(client, work).await;
        }
        let limited = async {
            let waited = self.throttle(&client, work).await?;
            let mut slot = self.resume(client.clone(), work).await?;
            slot.add_queue_time(waited);
            Ok(slot)
        };
        // Boxed, to keep the future small for clients without a limit.
        Box::pin(self.with_timeout(work, limited)).await
    }

    /// The first half of [`Self::admit`], which [`Self::resume`] completes.
    ///
    /// # Errors
    /// As for [`Self::admit`].
    pub async fn wait_for_rate(&self, client: &Client, work: Work) -> Result<(), Refused> {
        self.with_timeout(work, self.throttle(client, work)).await.map(drop)
    }

    /// Whether any write waits for a rate limit.
    pub fn has_throttled_writes(&self) -> bool {
        self.throttled.bytes.used() > 0
    }

    /// Returns how long the request has waited, if at all.
    async fn throttle(&self, client: &Client, work: Work) -> Result<Option<Duration>, Refused> {
        let bytes = match work {
            Work::Write { bytes, .. } => bytes + limits::WRITE_OVERHEAD_BYTES,
            _ => 0,
        };
        let mut waited = None;
        if let Some(limit) = &client.rate_limit {
            waited = limit.wait(1, bytes, &self.throttled).await?;
        }
        if let (Some(tenant), Work::Write { .. }) = (&client.tenant, work) {
            let refusal = RefusalGuard(tenant);
            if let Some(time) = tenant.writes.wait(bytes, bytes, &self.throttled).await? {
                *waited.get_or_insert_default() += time;
            }
            std::mem::forget(refusal);
        }
        Ok(waited)
    }

    /// Waits until a password of this user may be hashed. Anyone can claim a user name, so requests first queue per
    /// address: a flood from one address must not delay that user's logins from another.
    ///
    /// # Errors
    /// The queue is full.
    pub async fn admit_password(
        &self,
        user: &str,
        from: Option<IpAddr>,
    ) -> Result<[Slot; 2], Refused> {
        let client = |name: &str| Client::new(ClientId::User(name.into()));
        let first = pass(&self.logins, client(&format!("{from:?} {user}")), 1).await?;
        Ok([first, pass(&self.passwords, client(user), 1).await?])
    }

    /// Records the fuel that modules have used for a write, to predict the cost of that client's next writes.
    pub fn note_module_fuel(&self, slot: &Slot, fuel: u64) {
        self.module_costs.observe(slot.client(), slot.write_cost, fuel);
    }

    /// Like [`Self::admit`], for a later part of a request. No rate limit applies.
    ///
    /// # Errors
    /// As for [`Self::admit`].
    pub async fn resume(&self, client: Client, work: Work) -> Result<Slot, Refused> {
        let (write_cost, extra) = match work {
            Work::Write { cost, .. } => {
                let rows = if let WriteCost::Rows(rows) = cost { rows } else { 0 };
                (cost, rows + self.module_costs.expected(&client, cost))
            }
            _ => (WriteCost::NONE, 0),
        };
        let Some((gate, size)) = self.gate(work, extra) else { return Ok(Slot::free(client)) };
        let entered = match self.awaited_index(work) {
            None => gate.try_enter_with_room(client, work, size),
            Some(_) => Err(client),
        };
        let mut slot = match entered {
            Ok(slot) => slot,
            Err(client) => {
                let _work = gate.waiting_work.take(extra);
                // Boxed, to keep the future small for requests that do not wait.
                Box::pin(self.with_timeout(work, self.wait(client, work, gate, size))).await?
            }
        };
        (slot.write_cost, slot.is_costly) = (write_cost, extra > 0);
        Ok(slot)
    }

    /// Waits for the request's connection, then at its gate, and then for this member to apply.
    async fn wait(
        &self,
        client: Client,
        work: Work,
        gate: &Arc<Gate>,
        size: usize,
    ) -> Result<Slot, Refused> {
        let began = Instant::now();
        let reservation = client.reserve(work).await;
        let mut slot = pass(gate, client, size).await?;
        // The write keeps its slot while the member catches up, so that later writes wait in the fair queue.
        if let Some(index) = self.awaited_index(work) {
            let waiting = self.apply_metrics.begin_wait();
            tokio::select! {
                biased;
                () = self.status.indices.wait_applied(index) => {}
                _ = self.status.service.wait_out_of_service() => {}
            }
            waiting.end();
        }
        slot.set_wait(began.elapsed(), reservation);
        Ok(slot)
    }

    /// The log index that this member must apply before it proposes a write, if it lags too far. The gates alone do
    /// not bound the unapplied entries, because other members propose too, and a cancelled write stays in the log.
    fn awaited_index(&self, work: Work) -> Option<u64> {
        let Work::Write { .. } = work else { return None };
        let MemberStatus { indices, service, .. } = &*self.status;
        let applied = indices.applied();
        let index = indices.committed().saturating_sub(limits::APPLY_LAG_ENTRIES);
        // A member that cannot apply rejects the write at once, with the reason.
        if applied >= index || !service.state().is_healthy() {
            return None;
        }
        Some(index)
    }

    /// Paces a read that has a slot for a range read of any size. The read is abandoned once the
    /// second value is dropped.
    pub fn read(&self, slot: Slot) -> (Read, Arc<()>) {
        Read::new(self.reads.clone(), slot)
    }

    /// The gate for some work, and how much of its capacity the work takes. `extra` is added to a write.
    fn gate(&self, work: Work, extra: usize) -> Option<(&Arc<Gate>, usize)> {
        Some(match work {
            Work::PointRead => {
                self.small_requests.note();
                return None;
            }
            Work::RangeRead => {
                self.small_requests.note();
                (&self.small_reads, 1)
            }
            Work::Write { bytes, .. } if bytes + extra <= limits::SMALL_WRITE_BYTES => {
                self.small_requests.note();
                (&self.small_writes, bytes + extra + limits::WRITE_OVERHEAD_BYTES)
            }
            Work::Write { bytes, .. } => {
                (&self.large_writes, bytes + extra + limits::WRITE_OVERHEAD_BYTES)
            }
            Work::LargeRead => (&self.reads.large, 1),
            Work::HugeRead => (&self.reads.huge, 1),
            Work::WatchPage => (&self.reads.slices, 1),
            Work::ModuleQuery => (&self.module_queries, 1),
            Work::ScanStep => (&self.scans, 1),
            Work::Backup => (&self.backups, 1),
            Work::PeerQuery => (&self.peer_queries, 1),
        })
    }

    /// Applies the request timeout to a write's wait. Without a leader, the writes in flight do not
    /// complete, so the writes that are queued behind them need a timeout too.
    async fn with_timeout<T>(
        &self,
        work: Work,
        admitted: impl Future<Output = Result<T, Refused>>,
    ) -> Result<T, Refused> {
        match work {
            Work::Write { .. } => tokio::time::timeout(self.request_timeout, admitted)
                .await
                .unwrap_or(Err(Refused::TimedOut)),
            _ => admitted.await,
        }
    }
}

async fn pass(gate: &Arc<Gate>, client: Client, size: usize) -> Result<Slot, Refused> {
    match gate.try_enter(client, size) {
        Ok(slot) => Ok(slot),
        Err(client) => gate.enter(client, size).await,
    }
}

/// Counts a rate-limited write as refused when the guard is dropped, which also happens if the client cancels.
struct RefusalGuard<'a>(&'a Tenant);

impl Drop for RefusalGuard<'_> {
    fn drop(&mut self) {
        self.0.note_refusal("write-rate");
    }
}

/// Tracks whether small requests have arrived recently. If so, fewer bytes of large writes may be in flight.
struct SmallRequests {
    began: Instant,
    /// The time until which the last small request counts as recent, in milliseconds since `began`.
    recent_until: AtomicU64,
}

impl SmallRequests {
    fn new() -> SmallRequests {
        SmallRequests { began: Instant::now(), recent_until: AtomicU64::new(0) }
    }

    fn note(&self) {
        let until = (self.began.elapsed() + limits::LARGE_WRITES_BUSY_TIME).as_millis() as u64;
        // Read first, so that threads do not take the cache line from each other.
        if self.recent_until.load(Ordering::Relaxed) < until {
            self.recent_until.store(until, Ordering::Relaxed);
        }
    }

    fn are_recent(&self) -> bool {
        self.began.elapsed() < Duration::from_millis(self.recent_until.load(Ordering::Relaxed))
    }
}

fn large_read_limits(cores: usize, memory_bytes: usize) -> Limits {
    let fitting = memory_bytes / limits::LARGE_READ_MEMORY_BYTES;
    let share = cores.min(limits::LARGE_READS_SHARE).min(fitting);
    Limits {
        memory_bytes,
        memory_share_bytes: tunable!(limits::RESPONSES_SHARE_BYTES).min(memory_bytes / 2),
        ..Limits::new(share, share + share.div_ceil(2), tunable!(limits::WAITING_REQUESTS))
    }
}

fn large_write_limits(is_busy: bool) -> Limits {
    let share = if is_busy {
        limits::LARGE_WRITES_BUSY_SHARE_BYTES
    } else {
        limits::LARGE_WRITES_SHARE_BYTES
    };
    Limits::new(share, 2 * share, limits::WAITING_WRITES_BYTES)
}
