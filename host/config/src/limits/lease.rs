//! Limits of leases.

use std::time::Duration;

/// Expired leases that one command revokes. The command stops earlier if they have many keys.
pub const LEASES_PER_EXPIRY: usize = 500;
/// Leases whose remaining TTL one command checkpoints: etcd's `maxLeaseCheckpointBatchSize`.
pub const LEASES_PER_CHECKPOINT: usize = 1_000;
/// The leader's backoff after it failed to read the leases.
pub const LEASES_READ_RETRY: Duration = Duration::from_millis(200);
/// The backoff of a lease whose expiry has failed. It doubles with each failure.
pub const LEASE_RETRY_MIN: Duration = Duration::from_secs(1);
/// The maximum of that backoff.
pub const LEASE_RETRY_MAX: Duration = Duration::from_secs(16);
/// After an expiry has failed, no failed lease is retried for this many times as long as the attempt
/// took. However many such leases there are, they then take a tenth of the time from writes.
pub const LEASE_RETRY_PAUSE_FACTOR: u32 = 9;
/// How long a batch of renewals waits for the log on behalf of some of its leases. Those are then
/// retried, and the others get their responses.
pub const TTL_BATCH_WAIT: Duration = Duration::from_millis(50);
/// Renewals in flight per worker thread, divided among the keep-alive streams by `fair_share`. A
/// stream may always have one. At its share, a stream reads no further request.
pub const RENEWALS_PER_WORKER: usize = 16_384;
/// Keep-alive and TTL requests that wait for the leader, per worker thread. Further ones are
/// rejected.
pub const TTL_REQUESTS_PER_WORKER: usize = 100_000;
