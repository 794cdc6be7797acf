//! The state's redb file, and the backends between redb and the disk.
//!
//! From redb down: `revocable` lets a second instance take over, `pages` verifies each page that is read,
//! and `write_behind` queues writes. `catch_panic` turns redb's panics into errors.

pub(crate) mod catch_panic;
pub(crate) mod database;
pub(crate) mod free_pages;
pub(crate) mod pages;
pub(crate) mod revocable;
pub(crate) mod size;
pub(crate) mod write_behind;
