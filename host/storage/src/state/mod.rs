//! The member's state: the state machine's tables and the applied state. Only the apply thread writes it.
//! *Durable* tables are stored in a redb file. *Derived* tables, such as the key index, are held in memory
//! and can be rebuilt from the durable ones.
//!
//! `commit` makes a batch visible, but not durable. `persist` makes all commits durable, and is called a
//! *checkpoint*. After a crash, the state is that of the last `persist` or of a later commit, never a partial
//! batch, and the Raft log is replayed from there. The log must therefore not be purged past the entry that
//! `persist` returned.
//!
//! In a running member, background threads write committed rows to redb (`job_queue`), and another thread
//! writes redb's pages to disk and syncs them (`write_behind`). A commit waits for these threads only if a
//! queue is full or the disk is short of space. Purging the log always waits for them.
//!
//! Each folder imports only those to its right:
//!
//! ```text
//! upkeep > writer | transfer > transactions > copies > views > rows > pending > derived > file
//! ```
//!
//! Invariants:
//! - A commit never decreases the applied index, the revision or the format.
//! - Readers (`Views`) never see derived tables that are being rebuilt.
//! - After a write fails, all later writes fail with the same error. Reads may fail too.
//! - Once a writer or reader finds damage in the file, all writes fail until a snapshot is
//!   installed.
//! - Views of the current file are valid only while the `State` exists. Views of a replaced file
//!   stay valid until they are dropped.

pub(crate) mod copies;
mod derived;
pub(crate) mod file;
mod pending;
pub(crate) mod rows;
mod transactions;
mod transfer;
pub(crate) mod upkeep;
mod views;
mod writer;

pub use self::copies::defragment::Defragmentation;
pub use self::derived::{KeySet, KeySetBuilder};
pub use self::file::size::Size;
pub use self::pending::spill::row_pages::RowPages;
pub use self::pending::writes::Writes;
pub use self::upkeep::schedule::{Checkpoints, Upkeep};
pub use self::upkeep::scrub::{Scrub, Scrubbed};
pub use self::views::overlay::{Overlay, Savepoint};
pub use self::views::rebuild::Rebuild;
pub use self::views::view::{View, Views};
pub use self::writer::state::State;

/// Writes, verifies and receives snapshots.
pub mod snapshot {
    pub use super::copies::position::Position;
    pub use super::copies::snapshot::*;
    pub use super::transfer::receiver::{Progress, Transfer, receive};
    pub use super::transfer::source::{Source, needed_bytes};
}
