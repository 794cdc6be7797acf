//! Limits of leases.

use std::time::Duration;

/// Leases that one command revokes because their time is over; it ends earlier if they have many keys.
pub const LEASES_PER_EXPIRY: usize = 500;
/// Leases whose remaining time one command notes; etcd's maxLeaseCheckpointBatchSize.
pub const LEASES_PER_CHECKPOINT: usize = 1_000;
/// How long a leader rests after it could not read the leases, before it tries again.
pub const LEASES_READ_RETRY: Duration = Duration::from_millis(200);
/// How long a leader rests after the machine refused to revoke leases, before it proposes that again.
pub const LEASES_REFUSED_RETRY: Duration = Duration::from_secs(1);
/// Keep-alives and questions about leases of one client runtime that wait for the leader; beyond that they are refused.
pub const LEASE_ASKS_PER_SHARD: usize = 100_000;
