//! A member's persistent data: the Raft log, the state machine's tables, and the data directory.
//!
//! - `log`: the Raft log file (WAL).
//! - `state`: the tables and the applied state in redb, with views, snapshots and defragmentation.
//! - `data_dir`: the directory's identity, lock and files. `offline` opens it without a server.
//! - `budget`: the disk space that all of a member's files share.
//! - `backup`: the layout of a backup file. `restore` creates data directories from its rows.
//! - `takeover`: an etcd data directory while it is converted in place to Instar's format.
//!
//! Only this crate uses redb and imbl. The log and the state open their files through a
//! [`FileOpener`], so that tests can simulate power loss.
//!
//! Invariants:
//! - The rows of a batch and its [`AppliedState`] are written in one transaction.
//! - A [`View`] is immutable, and its derived and durable tables are consistent with each other.
//! - Everything read from the state or the log is verified against a checksum.
//! - After the first error on a file, nothing more is written to it. In a running member, a full disk does
//!   not count as an error: the write waits for space.
//!
//! The log and the state treat rows and Raft entries as opaque bytes.

mod applied_state;
pub mod backup;
pub mod budget;
mod component_digest;
mod copy_on_write;
mod data_dir;
mod disk_usage;
mod error;
mod etcd_fence;
mod file;
mod histories;
pub mod host_table;
mod limits;
mod log;
mod log_link;
mod offline;
mod prepared;
mod private;
mod replaced;
mod restore;
mod set_aside;
mod state;
mod tables;
pub mod takeover;
pub mod testing;
#[cfg(test)]
mod tests;

pub use applied_state::{AppliedId, AppliedState, StateFormat};
pub use budget::{DiskBudget, free_bytes};
pub use component_digest::component_digest;
pub use copy_on_write::lacks_checksums;
pub use data_dir::{DataDir, DataDirError, Identity, REPLACE_MEMBER};
pub use disk_usage::disk_usage;
pub use error::{MustEnd, NoSpace, StorageError};
pub use etcd_fence::is_placeholder;
pub use file::{Backend, FileOpener, files, in_memory, unsynced_files};
pub use log::{Log, LogBatch, LogReader, LogState};
pub use log_link::has_earlier_log;
pub use offline::{OfflineError, OfflineState};
pub use private::{create_private, create_private_directory, create_unnamed, tighten_all};
pub use replaced::{has_unreported_writes, keep_replaced, replace_log, set_unreported_writes};
pub use restore::builder::{RestoreBuilder, create_data_dir};
pub use restore::converted::{ConvertedRows, create_converted_dir};
pub use restore::initial_log::{InitialLog, initial_log};
pub use restore::{NewMember, RestorePoint, restore};
pub use set_aside::{
    Earlier, Fingerprint, Remains, delete_member, finish_set_aside, has_lost_identity,
    has_set_aside, set_aside,
};
pub use state::{
    Checkpoints, Defragmentation, KeySet, KeySetBuilder, Overlay, Rebuild, RowPages, Savepoint,
    Scrub, Scrubbed, Size, State, Upkeep, View, Views, Writes, snapshot,
};
pub use tables::{
    Checksum, ChecksumRequest, PastCount, TableId, TableKind, TableSpec, Tables, Visit, VisitValue,
};
