//! The fixed limits that only this crate uses, with their reasons.

use std::ops::RangeInclusive;
use std::time::Duration;

pub use instar_config::limits::*;

// Limits of the continuous archive, and of finding a moment in the past.

/// The size of the log that a member keeps because it is not archived yet. Beyond that, or beyond
/// the free disk space, the log is purged and the archive has a gap.
pub const ARCHIVE_LOG_BYTES: u64 = 1 << 30;

// Limits of the load accounting and the request log.

/// How long a member waits for a peer's load. It is asked for when members are slow.
pub const PEER_LOAD_TIMEOUT: Duration = Duration::from_secs(3);

// Limits of consensus and of the traffic between members.

/// The size of the entries in one message to a follower or the apply thread. A larger entry is sent
/// alone.
pub const APPEND_REQUEST_BYTES: usize = 1 << 20;
/// Entries in one message to a follower.
pub const APPEND_REQUEST_ENTRIES: u64 = 1_024;
/// Writes queued for the log writer. At the limit Raft blocks, and so do proposals.
pub const LOG_TASKS: usize = 4_096;
/// If the last log write took at most this long, the Raft task performs the next one inline,
/// blocking meanwhile.
pub const LOG_INLINE_WRITE_TIME: Duration = Duration::from_millis(1);
/// The maximum number of entries in an inline write.
pub const LOG_INLINE_ENTRIES: usize = 2;
/// With lazy replication, how long a write waits to commit before it is also sent to followers
/// outside the quorum. Timer granularity adds up to 1 ms.
pub const LAZY_REPLICATION_TIMEOUT: Duration = Duration::from_millis(2);
/// Writes after which a lazily replicated follower gets one immediately, in case it has become the
/// faster one.
pub const LAZY_REPLICATION_PROBE_WRITES: u32 = 256;
/// How long a lazily replicated follower may defer syncing entries that are already durable on a
/// quorum.
pub const LOG_DEFERRED_SYNC_DELAY: Duration = Duration::from_millis(100);
/// The number of appends that it may defer. openraft stops reading at 64 unacknowledged ones.
pub const LOG_DEFERRED_APPENDS: u64 = 32;
/// The size at which the log writer stops adding to a frame.
pub const LOG_FRAME_BYTES: usize = 2 << 20;
/// Entries of this total size are purged even if they are fewer than `LOG_PURGE_ENTRIES`: one
/// segment of the file.
pub const LOG_PURGE_BYTES: u64 = 4 << 20;
/// How often the log is checked for entries to purge.
pub const LOG_PURGE_INTERVAL: Duration = Duration::from_millis(100);
/// The amount of log that a leader retains for a follower that is catching up or receiving a
/// snapshot, or the size of the state if that is more. Above it, the follower needs another
/// snapshot.
pub const LOG_RETAINED_BYTES: u64 = 1 << 30;
/// How long one write to the raft log may take before the disk counts as stalled.
pub const LOG_STALL: Duration = Duration::from_secs(5);
/// Like `LOG_STALL`, for a commit of the state, which may write far more.
pub const STATE_STALL: Duration = Duration::from_secs(30);
/// How long a write waits for disk space, while the member checkpoints, purges its log or hands over its
/// leadership. After that long without room, writes are refused at once.
pub const DISK_ROOM_WAIT: Duration = Duration::from_secs(3);
/// A write or a message with entries is small up to this size. It goes first when disk space is short.
pub const DISK_SMALL_WRITE_BYTES: u64 = 64 << 10;
/// Apply commands that Raft queues before it blocks.
pub const APPLY_COMMANDS: u64 = 65_536;
/// Notifications that Raft's tasks queue for it before they wait.
pub const RAFT_NOTIFICATIONS: u64 = 65_536;
/// Raft does not wait for the apply thread to finish a batch with at most this many commands.
pub const APPLY_UNAWAITED_ENTRIES: usize = 2;
/// The number of commands at which a batch is proposed regardless of the batches in flight.
pub const PROPOSAL_BATCH_COMMANDS: usize = 2_048;
/// How long commands wait to be batched while few are in flight. Also the maximum batching delay of
/// reads on an overloaded CPU.
pub const BATCH_DELAY: Duration = Duration::from_millis(2);
/// Each time this many more commands are in flight, the batching delay grows by its base value.
pub const BATCH_DELAY_STEP_COMMANDS: usize = 16;
/// The maximum batching delay of commands.
pub const MAX_BATCH_DELAY: Duration = Duration::from_millis(20);
/// Pending proposals per worker thread. Further ones are rejected. This also bounds queued results
/// and retries.
pub const PROPOSALS_PER_WORKER: usize = 100_000;
/// The total size of pending proposals per worker thread. At the limit every request is rejected,
/// however small.
pub const PROPOSALS_PER_WORKER_BYTES: usize = 256 << 20;
/// Proposal batches queued for the proposer. At the limit, worker threads wait.
pub const PROPOSAL_BATCHES: usize = 1_024;
/// The size of the commands that wait for a leader or a quorum. Further ones are rejected.
pub const RETRY_QUEUE_BYTES: usize = 256 << 20;
/// Messages with proposals in flight from a follower to the leader. Further ones wait at the follower.
pub const FORWARDED_BATCHES: usize = 64;
/// A connection for entries is redialled after two election timeouts without progress. While new connections
/// do not help, that timeout doubles, up to this many times.
pub const REDIAL_DOUBLINGS: u32 = 2;
/// For how many election timeouts a leader that stepped down because it could not commit does not campaign.
/// Its log is the longest, so it would win again.
pub const STEP_ASIDE_TIMEOUTS: u32 = 5;
/// Concurrent connections to the peer port. Further ones are closed on accept. Each member opens
/// five to each other member, and broken ones may linger.
pub const PEER_CONNECTIONS: usize = 512;
/// The timeout for the first bytes of a peer connection, which occupies a slot meanwhile.
pub const PEER_FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a lookup that a peer makes before it responds: six timeouts of glibc's resolver.
pub const PEER_LOOKUP_ALLOWANCE: Duration = Duration::from_secs(30);
/// The buffer of each direction of a tunnel, and the size of its messages.
pub const TUNNEL_BUFFER_BYTES: usize = 64 << 10;
/// New tunnels that wait for the peer service. Further ones wait to be queued.
pub const NEW_TUNNELS: usize = 4;
/// The pause after a leader has refused a tunnel, and has logged that.
pub const TUNNEL_REFUSAL_PAUSE: Duration = Duration::from_secs(30);
/// How long a member waits for the response to a ping that may queue behind a snapshot on a slow
/// link.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for a peer's part of Cluster.Status, apart from its round trips. It is shorter than
/// the interval at which a dashboard polls.
pub const PEER_STATUS_TIMEOUT: Duration = Duration::from_millis(700);
/// Concurrent streams on a peer connection; further requests wait. Each in-flight forwarded batch
/// has a long-lived stream, and a few more are for other requests.
pub const PEER_STREAMS: u32 = FORWARDED_BATCHES as u32 + 16;
/// The largest HTTP/2 frame from a peer. Each frame is one write of the sender, and a ping waits behind one.
pub const PEER_FRAME_BYTES: u32 = 256 << 10;
/// From this size on, encrypting and sending a write costs more than passing it to another thread.
pub const PEER_OFFLOAD_BYTES: usize = 32 << 10;
/// The read buffer of a connection from a peer. rustls alone would make a system call for each 4 KiB.
pub const PEER_READ_BYTES: usize = 32 << 10;
/// Chunks of a snapshot that are queued between the disk and the connection.
pub const SNAPSHOT_CHUNKS: usize = 32;
/// The rate, in bytes per second, from which a member that fetches a snapshot tries no other source.
pub const SNAPSHOT_GOOD_RATE: u64 = 32 << 20;
/// A snapshot is sent from a file instead of a view once the view pins more than both this size and the
/// snapshot's size divided by the divisor. Most transfers end earlier, and cost the sender no copy.
pub const SNAPSHOT_PINNED_BYTES: u64 = 16 << 20;
pub const SNAPSHOT_PINNED_DIVISOR: u64 = 4;
/// How long an interrupted transfer can resume, which is enough for a host to reboot. Meanwhile the source
/// keeps its snapshot, the leader the log after it, and the receiver the part that it has.
pub const SNAPSHOT_RESUME_WAIT: Duration = Duration::from_secs(300);
/// The pause before a member asks the same source for the rest of a snapshot.
pub const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a snapshot is sent again to a peer that had no disk space for it. It is longer after a
/// long attempt.
pub const SNAPSHOT_NO_SPACE_PAUSE: RangeInclusive<Duration> =
    Duration::from_secs(5)..=Duration::from_secs(30);
/// How often a member that fetches a snapshot measures its sources, and may try another.
pub const SNAPSHOT_REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The sources that it tries in addition to one that has not failed. Each reads its whole state.
pub const SNAPSHOT_TRIALS: usize = 2;
/// How often the progress of a snapshot transfer is logged.
pub const SNAPSHOT_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many entries a new member may lag when it is promoted to voter. The leader sends that many
/// in one message.
pub const VOTER_LAG_ENTRIES: u64 = 1_024;
/// Replicas in a cluster. Each has up to five connections to each other member.
pub const REPLICAS: usize = 32;
/// After this many election timeouts in which a preferred member has not lost the leadership, its
/// earlier losses no longer count.
pub const HANDOVER_MEMORY_TIMEOUTS: u32 = 1_800;
/// How long a leader that an operator has chosen ignores the priorities.
pub const OPERATOR_LEADER_HOLD: Duration = Duration::from_secs(10 * 60);

/// How often each member measures its round trips for the metrics. Matches etcd.
pub const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(30);
/// The messages of the large probe. The first fits into one packet on any link, and the last is over
/// three times the size of a jumbo frame.
pub const LARGE_PROBE_BYTES: [u32; 4] = [512, 2 << 10, 8 << 10, 32 << 10];
/// Each of those messages is so many times as large as the previous one, and may take as much longer.
pub const LARGE_PROBE_GROWTH: u32 = 4;
/// The further time for each message. TCP retransmits a packet at least twice in it.
pub const LARGE_PROBE_STALL: Duration = Duration::from_millis(1_500);
/// The connections on which a message must be lost, so that random loss is not taken for a wrong MTU.
pub const LARGE_PROBE_ATTEMPTS: u32 = 3;
/// The delay before each further connection, which a healthy link then does not need.
pub const LARGE_PROBE_STAGGER: Duration = Duration::from_millis(250);
/// The time for the whole large probe. The console waits 5 s for the results of all members.
pub const LARGE_PROBE_TIME: Duration = Duration::from_millis(3_500);
/// The large probes that a member runs at once, each to all peers. Further ones wait.
pub const LARGE_PROBES: usize = 4;

// Limits of the log, the state and snapshots.

/// How long a repairing member waits for its log to reach the snapshot that it has fetched, before
/// it fetches another.
pub const REPAIR_LOG_WAIT: Duration = Duration::from_secs(60);

/// The leaders whose first entry the state records. A member that is away for more elections than this, and
/// then needs a snapshot, cannot tell whether the cluster has lost its entries.
pub const KNOWN_LEADERS: usize = 64;
/// The least time between two writes of the commit file. A kill can leave only a commit unrecorded that has
/// followed another one within this time.
pub const COMMIT_FILE_INTERVAL: Duration = Duration::from_millis(100);
