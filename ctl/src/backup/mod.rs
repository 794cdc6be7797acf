//! A database file of etcd's that is to become a cluster: read, and believed in nothing.
//!
//! `bolt` checks the pages, each as it is read for its rows. Here the rows are checked: what the machine could not read
//! (`guest_kv::check_row`), and what no etcd would have written. A refusal names the bucket, the row and its page. What is
//! refused must leave nothing: rows are handed over one by one, and are good for something only if all went well.
//!
//! Instar's own backups have extra buckets, with modules and machines (`extra`).
//!
//! Nothing here knows a data directory or a command line, and nothing is kept of the rows but the numbers of the leases
//! and the keys that hang on leases which are gone.

mod error;
mod extra;
mod file;
mod history;
mod revision;
mod rows;
#[cfg(test)]
mod tests;

pub use error::BackupError;
pub use extra::{Extra, Wanted};
pub use file::{Authentication, Backup};
pub use history::Loose;
pub use revision::Revision;

/// A failure of whoever takes the rows.
pub type Boxed = Box<dyn std::error::Error + Send + Sync>;

/// Receives a row: its table, key and value.
pub type Take<'a> = &'a mut dyn FnMut(guest_kv::tables::Table, &[u8], &[u8]) -> Result<(), Boxed>;
