//! Limits the range reads of one connection, from their admission until their response is sent.
//!
//! A connection that reads its responses slowly therefore delays only its own reads, and holds only
//! a part of its client's memory budget. Small, large and huge reads have separate limits, so a
//! request for one page of a list never waits behind a huge list.
//!
//! A connection may have 32 small, 8 large and 2 huge range reads with unsent responses. Unsent large responses, and
//! separately huge ones, may hold 128 MiB per client and 512 MiB in all, or less under a memory limit. Further reads of
//! that size wait. Towards these limits, a large response counts as at most 4 MiB and a huge one as at most 16 MiB.
//! `runtime/src/response_memory.rs` bounds the real memory use.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::work::Work;
use crate::limits;

#[derive(Debug)]
pub struct Connection {
    small_reads: Arc<Semaphore>,
    large_reads: Arc<Semaphore>,
    huge_reads: Arc<Semaphore>,
}

impl Default for Connection {
    fn default() -> Connection {
        Connection {
            small_reads: Arc::new(Semaphore::new(limits::CONNECTION_RANGE_READS)),
            large_reads: Arc::new(Semaphore::new(limits::CONNECTION_LARGE_READS)),
            huge_reads: Arc::new(Semaphore::new(limits::CONNECTION_HUGE_READS)),
        }
    }
}

/// Counts a read against its connection, until it is dropped. The default counts nothing.
#[derive(Default)]
#[must_use]
pub struct Reservation {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Connection {
    /// Waits until the connection has room for the response to some work.
    pub async fn reserve(&self, work: Work) -> Reservation {
        let Some(reads) = self.reads(work) else { return Reservation::default() };
        // Fails only if the semaphore is closed, which never happens.
        Reservation { _permit: reads.clone().acquire_owned().await.ok() }
    }

    /// `None` if [`Self::reserve`] would wait.
    pub(super) fn try_reserve(&self, work: Work) -> Option<Reservation> {
        let Some(reads) = self.reads(work) else { return Some(Reservation::default()) };
        Some(Reservation { _permit: Some(reads.clone().try_acquire_owned().ok()?) })
    }

    fn reads(&self, work: Work) -> Option<&Arc<Semaphore>> {
        match work {
            Work::RangeRead => Some(&self.small_reads),
            Work::LargeRead => Some(&self.large_reads),
            Work::HugeRead => Some(&self.huge_reads),
            _ => None,
        }
    }
}

/// Keeps `guard` until the last part of `body` has been sent or dropped.
pub fn hold_until_sent(body: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { body, _guard: guard })
}

/// Keeps as much of `claim` as a complete response needs, until that has been sent or dropped.
pub fn with_claim(body: Bytes, claim: Arc<instar_runtime::Claim>) -> Bytes {
    if claim.shrink_to(body.len()) { hold_until_sent(body, claim) } else { body }
}

struct Guarded<G> {
    body: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
