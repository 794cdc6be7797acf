//! Holds back proposals for which the members' Raft logs have no disk space.
//!
//! A request that adds no data is admitted even on a full disk (`status::room`), but it can be large: a Txn
//! may compare a key with a large value, and then delete it. Such a request occupies the log until the next
//! purge. If the log used up the whole reserve, the member could not even write that purge.
//!
//! Invariants:
//! - Small proposals never wait, so that a plain delete and a compaction always get through.
//! - Large proposals wait until they fit in the room or in the space that the log keeps for itself. A log that
//!   grew into the reserve would lose a part of it to any other program that is filling the volume.
//! - Large proposals that exceed the cluster's room are proposed one at a time. A follower might reject
//!   several of them together, and then no later entry could commit.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use instar_storage::DiskBudget;
use instar_storage::budget::{COPIES_PER_WRITE, DataFile, Work};

use crate::types::Proposal;

/// Proposals up to this size never wait. The limit on pending requests bounds their total size.
const SMALL_BYTES: u64 = 1 << 10;

pub struct LogSpace {
    budget: DiskBudget,
    claimed_bytes: Arc<AtomicU64>,
}

/// The space of proposals that a measurement of the disk may not show yet.
pub struct LogClaim {
    claimed_bytes: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for LogClaim {
    fn drop(&mut self) {
        self.claimed_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

fn bytes_of(proposal: &Proposal) -> u64 {
    proposal.command.request.len() as u64
}

impl LogSpace {
    pub fn new(budget: DiskBudget) -> Self {
        Self { budget, claimed_bytes: Arc::default() }
    }

    /// Returns the proposals that fit, and those that must wait. `room_bytes` is that of the cluster.
    pub fn split(&self, batch: Vec<Proposal>, room_bytes: u64) -> (Vec<Proposal>, Vec<Proposal>) {
        let mut needed_bytes = self.claimed_bytes.load(Relaxed);
        let total_bytes = needed_bytes + batch.iter().map(bytes_of).sum::<u64>();
        if room_bytes >= COPIES_PER_WRITE * total_bytes + self.budget.tight_bytes() {
            return (batch, Vec::new());
        }
        self.budget.measure();
        let log_bytes = self.budget.room_for(DataFile::Log) + self.budget.log_spare_bytes();
        batch.into_iter().partition(|proposal| {
            let bytes = bytes_of(proposal);
            // A command that is bound to a term cannot wait, because retrying it would reorder that term's
            // commands.
            let must_go = bytes <= SMALL_BYTES || proposal.command.only_in_term != 0;
            let is_alone = needed_bytes <= self.budget.margin_bytes() / 8;
            // A proposal that is larger than a segment would otherwise wait for ever.
            let fits_log = needed_bytes + bytes.min(self.budget.margin_bytes()) <= log_bytes;
            let fits = must_go
                || (is_alone || COPIES_PER_WRITE * (needed_bytes + bytes) <= room_bytes)
                    && fits_log
                    && self.budget.check(Work::Append, needed_bytes + bytes).is_ok();
            needed_bytes += if fits { bytes } else { 0 };
            fits
        })
    }

    /// Hold the claim until the proposals are applied or have failed.
    pub fn claim(&self, proposals: &[Proposal]) -> LogClaim {
        let bytes = proposals.iter().map(bytes_of).sum();
        self.claimed_bytes.fetch_add(bytes, Relaxed);
        LogClaim { claimed_bytes: self.claimed_bytes.clone(), bytes }
    }
}
