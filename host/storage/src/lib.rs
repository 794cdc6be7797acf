//! What a member keeps: the raft log, the machine's tables, and the directory that they are in.
//!
//! Only this module names redb and imbl. The log and the state are reached through [`FileOpener`], so that tests can cut the power.
//!
//! Invariants:
//! - The rows of a batch and its [`AppliedState`] are one transaction.
//! - A [`View`] never changes, and shows derived and durable tables of the same moment.
//! - What is read from the state or the log has been verified against a checksum (`pages`, `log`).
//! - After the first error of a file nothing more is written to it.
//!
//! It knows nothing of what the rows mean, and nothing of raft but opaque bytes.

mod applied_state;
pub mod backup;
mod catalog;
mod catch_panic;
mod chunk;
mod component_digest;
mod data_dir;
mod defragment;
mod error;
mod file;
pub mod host_table;
mod layers;
mod log;
mod offline;
mod overlay;
mod pages;
mod private;
mod rebuild;
mod restore;
mod row_set;
pub mod snapshot;
mod state;
mod state_file;
mod tables;
pub mod testing;
#[cfg(test)]
mod tests;
mod view;
mod write_behind;
mod write_buffer;

pub use applied_state::{AppliedId, AppliedState};
pub use component_digest::component_digest;
pub use data_dir::{DataDir, DataDirError, Identity, REPLACE_MEMBER, free_bytes};
pub use defragment::Defragmentation;
pub use error::StorageError;
pub use file::{FileOpener, files, in_memory, unsynced_files};
pub use log::{Log, LogBatch, LogReader, LogState};
pub use offline::{OfflineError, OfflineState};
pub use overlay::{Overlay, Writes};
pub use pages::{Scrub, Scrubbed};
pub use private::{create_private, create_private_directory};
pub use rebuild::Rebuild;
pub use restore::builder::RestoreBuilder;
pub use restore::initial_log::{InitialLog, initial_log};
pub use restore::{NewMember, restore};
pub use state::State;
pub use tables::{TableId, TableKind, TableSpec, Tables};
pub use view::{View, Views};
