//! The fixed limits that only this crate uses, with their reasons.

use std::time::Duration;

pub use instar_config::limits::*;

// The default number of threads that serve clients.

/// Its ceiling. All writes pass through two threads, and each further one makes their batches smaller.
pub const DEFAULT_CLIENT_THREADS: usize = 16;
/// The part of the memory limit that each needs, with up to four query threads.
pub const CLIENT_THREAD_MEMORY_BYTES: u64 = 64 << 20;
/// The same for address space. Under a limit, each of their instances and stacks takes about 170 MiB.
pub const CLIENT_THREAD_ADDRESS_BYTES: u64 = 3 << 30;
/// The same for open files. A thread has four, from the eighth that clients leave free.
pub const CLIENT_THREAD_FILES: u64 = 64;

// Limits of the memory that the allocator keeps.

/// A member is short of memory once it uses more than its limit divided by this. The manual allows half at rest.
pub const SHORT_MEMORY_DIVISOR: u64 = 3;
/// The size from which freed buffers then go back to the operating system at once. Small requests free none.
pub const RETURNED_BUFFER_KIB: i32 = 256;
/// How often the member's memory use is read.
pub const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

// Limits of the log, the state and snapshots.

/// How long a member that starts with a damaged state looks for a peer that can send one, before it
/// exits.
pub const REPAIR_AT_START: Duration = Duration::from_secs(60);

// Limits of a take-over of an etcd cluster.

/// The peers whose status a member tracks. Further ones are ignored.
pub const TAKEOVER_PEERS: usize = 256;
/// The time between two status requests to a peer. A change is sent at once.
pub const TAKEOVER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A peer that has not responded for this long is taken to be down.
pub const TAKEOVER_PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// For how long a member's name may lead to another member: twice the 30 s for which Kubernetes' DNS
/// caches an address.
pub const TAKEOVER_STALE_NAME_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a condition must last before it is logged, because the peers may be starting too.
pub const TAKEOVER_NOTICE_DELAY: Duration = Duration::from_millis(500);
/// How often a condition that lasts is logged again.
pub const TAKEOVER_NOTICE_INTERVAL: Duration = Duration::from_secs(60);
/// For how long after its start a member keeps leases from expiring while a voter still runs etcd.
/// It covers one step of a rolling update. Meanwhile, the locks of failed clients are not released.
pub const TAKEOVER_LEASE_HOLD: Duration = Duration::from_secs(300);

/// The time between two queries of the members that still run etcd.
pub const ETCD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time for the first round trip to such a member, or the election timeout if that is longer. A
/// host that is gone adds it to the write pause.
pub const ETCD_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for it to confirm its quorum. An etcd member that is left running adds it to the pause.
pub const ETCD_QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of its list of members.
pub const ETCD_MEMBER_LIST_BYTES: usize = 1 << 20;

/// The time between two checks of the etcd member that clients are forwarded to.
pub const FORWARD_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The time for such a check, or for a round trip to that member.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The flow control window of a connection to that member. Each call still holds at most
/// `CALL_WINDOW_BYTES`. h2 counts 256 bytes for each small unread frame, and closes the connection
/// when they reach half of this window; hyper cannot set that limit apart. This window has room for
/// 256 stalled calls with the smallest responses.
pub const FORWARD_WINDOW_BYTES: u32 = 256 << 20;

/// How long a rehearsal waits for etcd to write an entry that it has committed.
pub const REHEARSAL_WAL_WAIT: Duration = Duration::from_secs(10);
/// The requests without a revision that a rehearsal keeps, to name one that should have made a revision.
pub const REHEARSAL_KEPT_REQUESTS: usize = 256;
