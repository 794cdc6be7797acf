//! Limits of consensus and of the traffic between members.

use std::time::Duration;

/// Entries kept in memory behind the log's end, so that followers and the apply thread need not read the disk. Entries
/// that are not on disk yet stay beyond it.
pub const LOG_TAIL_BYTES: usize = 32 << 20;
/// Entries in one message to a follower, or to the apply thread; a single larger entry goes alone.
pub const APPEND_REQUEST_BYTES: usize = 1 << 20;
/// Entries in one message to a follower.
pub const APPEND_REQUEST_ENTRIES: u64 = 1_024;
/// Writes waiting for the log thread. At the bound raft waits, and with it everything that proposes.
pub const LOG_TASKS: usize = 4_096;
/// How long the last write to the raft log may have taken for raft to make the next one itself, and do nothing else meanwhile.
pub const LOG_QUICK_WRITE: Duration = Duration::from_millis(1);
/// How many entries may be written so.
pub const LOG_QUICK_ENTRIES: usize = 2;
/// How long a write waits to be committed without a spare follower; timers make it up to a millisecond more.
pub const THRIFT_PATIENCE: Duration = Duration::from_millis(2);
/// Writes after which a spare follower is sent one at once again: it may be the quicker one by then.
pub const THRIFT_WRITES: u32 = 256;
/// How long a spare follower keeps entries from its disk that a quorum has on theirs.
pub const LOG_UNHURRIED_TIME: Duration = Duration::from_millis(100);
/// Appends that it keeps so. With 64 unanswered ones openraft would read no more.
pub const LOG_UNHURRIED_TASKS: u64 = 32;
/// What one frame of the log takes in before it is written.
pub const LOG_FRAME_BYTES: usize = 2 << 20;
/// Entries kept behind a shortened log for followers that are a little late; etcd's `--snapshot-catchup-entries`.
pub const LOG_KEPT_ENTRIES: u64 = 5_000;
/// Entries that are dropped from the log at once.
pub const LOG_PURGE_ENTRIES: u64 = 1_000;
/// How often the log is checked for entries to drop.
pub const LOG_PURGE_INTERVAL: Duration = Duration::from_millis(100);
/// The log that a leader keeps for a follower that catches up or receives a snapshot, in bytes. Beyond it the follower needs
/// another snapshot.
pub const LOG_HELD_BYTES: u64 = 1 << 30;
/// How long one write to the raft log may take before the disk counts as stalled.
pub const LOG_STALL: Duration = Duration::from_secs(5);
/// The same for a commit of the state, which may have far more to write.
pub const STATE_STALL: Duration = Duration::from_secs(30);
/// Tasks waiting for the apply thread; raft hands out one at a time.
pub const APPLY_TASKS: usize = 16;
/// Apply commands that raft queues before it waits.
pub const APPLY_COMMANDS: u64 = 65_536;
/// Entries in one run of the machine and one storage transaction.
pub const APPLY_BATCH_ENTRIES: usize = 1_024;
/// Commands of a batch that count as done when they are handed to the apply thread; larger ones are waited for.
pub const APPLY_UNAWAITED_ENTRIES: usize = 2;
/// Committed entries that may wait to be applied; beyond that requests are refused, as etcd's
/// `maxGapBetweenApplyAndCommitIndex`.
pub const APPLY_LAG_ENTRIES: u64 = 5_000;
/// How many commands are worth a batch of their own, whatever is under way.
pub const GATHERED_PROPOSALS: usize = 2_048;
/// How long commands wait for more to go with while few are under way, and reads at most on a processor that cannot keep up.
pub const GATHER_TIME: Duration = Duration::from_millis(2);
/// So many commands under way make it as long again.
pub const GATHER_UNHURRIED: usize = 16;
/// The longest that commands wait for others.
pub const GATHER_TIME_MOST: Duration = Duration::from_millis(20);
/// Requests of one client runtime that may wait for their outcome; beyond that they are refused. So there are no more
/// outcomes on their way back, nor commands that failed and are to be tried again.
pub const PROPOSALS_PER_SHARD: usize = 100_000;
/// The same in bytes: at the bound no further request is taken, however small.
pub const PROPOSALS_PER_SHARD_BYTES: usize = 256 << 20;
/// Batches of proposals on their way to the proposer. At the bound the client runtimes wait.
pub const PROPOSAL_BATCHES: usize = 1_024;
/// Commands that wait for a leader, or for its quorum, in bytes; further ones are refused.
pub const PARKED_PROPOSALS_BYTES: usize = 256 << 20;
/// Batches of proposals that a follower has under way to the leader. At the bound they wait at the follower.
pub const FORWARDED_BATCHES: usize = 64;
/// Rounds of reads waiting for their index: one a client runtime.
pub const READ_ROUNDS: usize = 256;
/// Questions of followers about leases that wait for the lease keeper; a follower has one under way at a time.
pub const PEER_LEASE_ROUNDS: usize = 64;
/// Leases in one question to the leader; more have to wait for the next.
pub const LEASE_ROUND_ASKS: usize = 10_000;
/// One message between members. No entry can be larger.
pub const PEER_MESSAGE_BYTES: usize = 64 << 20;
/// What `--max-request-bytes` can be at most, in bytes: a request has to fit such a message, with all that the log and
/// the message put around it. One that does not would stand in the leader's log, and never reach another.
pub const REQUEST_BYTES: u32 = (PEER_MESSAGE_BYTES - (1 << 20)) as u32;
/// Connections to the peer port at the same time; further ones are closed as soon as they are accepted. Each member makes
/// five to each other one, and those that broke may linger for a while.
pub const PEER_CONNECTIONS: usize = 512;
/// How long one of them may say nothing at its beginning: nobody else gets its place meanwhile.
pub const PEER_SILENCE: Duration = Duration::from_secs(5);
/// How long the peer port waits for the response to a ping, which may queue behind a snapshot on a slow link.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(600);
/// Added to the timeouts of votes and forwarded proposals, for a slow disk or link; etcd adds as much to that of a request.
pub const SLOW_PEER_ALLOWANCE: Duration = Duration::from_secs(5);
/// How long an operator waits at most for whether a member answers.
pub const PEER_ANSWER: Duration = Duration::from_secs(1);
/// Streams of one of them; what a member has to say beyond that waits. Forwarded batches have one each, which stays open;
/// beside them it asks a handful of questions at once.
pub const PEER_STREAMS: u32 = FORWARDED_BATCHES as u32 + 16;
/// What a member sends a peer ahead of its acknowledgement, a stream; a connection has twice that.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// State digests of recent entries that are kept for the comparison with other members.
pub const DIGESTS_KEPT: usize = 8_192;
/// Digests that one comparison asks for.
pub const DIGESTS_COMPARED: usize = 32;
/// One chunk of a snapshot on its way to a member.
pub const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
/// Chunks waiting between the file and the connection.
pub const SNAPSHOT_CHUNKS: usize = 32;
/// How long a transfer of a snapshot or of entries may make no progress. With a chunk, this is 2 KiB per second.
pub const TRANSFER_STALL: Duration = Duration::from_secs(30);
/// How often the progress of a snapshot transfer is logged.
pub const SNAPSHOT_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How many entries a new voter may lack when it gets its vote; what it lacks then, the leader sends at once.
pub const VOTER_LAG_ENTRIES: u64 = 1_024;
/// Batches that wait to be applied by a machine that is rehearsed; further ones are skipped, and counted.
pub const SHADOW_BATCHES: usize = 256;
/// What these hold: commands, answers and rows, in bytes.
pub const SHADOW_QUEUE_BYTES: usize = 64 << 20;
/// Differences of a rehearsal that are reported in full; all are counted.
pub const SHADOW_DIFFERENCES: usize = 10;
/// One side of such a difference, in bytes; the rest is cut off.
pub const SHADOW_DIFFERENCE_BYTES: usize = 4 << 10;
/// How long a rehearsal may go on.
pub const SHADOW_DURATION: Duration = Duration::from_secs(60 * 60);
/// How long a shadowed machine may take, after that, for what waits for it.
pub const SHADOW_DRAIN: Duration = Duration::from_secs(10);
/// Reports of a rehearsal that wait for its client to read.
pub const SHADOW_REPORTS: usize = 4;
