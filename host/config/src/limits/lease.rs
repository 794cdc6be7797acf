//! Limits of leases.

use std::time::Duration;

/// Expired leases that one command revokes. The command stops earlier if they have many keys.
pub const LEASES_PER_EXPIRY: usize = 500;
/// Leases whose remaining TTL one command checkpoints: etcd's `maxLeaseCheckpointBatchSize`.
pub const LEASES_PER_CHECKPOINT: usize = 1_000;
/// The leader's backoff after it failed to read the leases.
pub const LEASES_READ_RETRY: Duration = Duration::from_millis(200);
/// The leader's backoff after the state machine rejected a revocation.
pub const LEASES_REJECTED_RETRY: Duration = Duration::from_secs(1);
/// Keep-alive and TTL requests that wait for the leader, per worker thread. Further ones are
/// rejected.
pub const TTL_REQUESTS_PER_WORKER: usize = 100_000;
