//! Lease expiry. The set of leases is replicated state, owned by the state machine. Only the leader
//! tracks their remaining TTLs.
//!
//! ```text
//! apply thread ──lease rows──> Lessor (timers)
//!                                └─LeaseExpiry, LeaseCheckpoint (in this term only)──> log
//! worker thread ──LeaseClient──> TtlBatch ─┬─ on the leader: its Lessor
//!                                          └─ on a follower: the leader's Lessor
//! ```
//!
//! Invariants:
//! - A lease expires only by a decision of the current term's leader. The command has no effect if
//!   it is logged in another term, or if the lease was granted again.
//! - A new leader's lessor starts once all earlier terms are applied. It gives each lease its full
//!   TTL, or the checkpointed remainder, plus one election timeout. It never shortens a lease.
//! - A renewal succeeds only after a quorum has confirmed this member's leadership in the lessor's
//!   term, and after any checkpoint of the lease has been cleared through the log.
//! - Time without a quorum does not count (Raft's quorum clock): nothing expires or is checkpointed
//!   before a quorum has responded. The wall clock is never read.
//! - Expiry is never refused under overload, and a lease that cannot be revoked holds up no other
//!   (`retries`).
//!
//! This module writes no state. All its decisions are proposals.

mod client;
mod command;
mod lessor;
mod retries;
mod row;
#[cfg(test)]
mod tests;
mod timers;

pub use client::LeaseClient;
pub use lessor::{Lessor, LessorLinks};
pub use row::LEASE_TABLE;
