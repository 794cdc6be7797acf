//! The continuous archive: snapshots (*bases*) and ranges of the committed log (*segments*), as objects in a
//! store. A *chain* holds the objects of one unbroken part of the log; a gap starts a new chain.
//!
//! - `object`: the names of objects, which say what they hold.
//! - `envelope`: compression and encryption of an object's content.
//! - `store`: the trait of a store; `backend` implements it for directories and S3.
//! - `archived_log`: what the objects of one cluster can restore; `retention`: what may be deleted.
//! - `catalog`: the histories in an archive, and which of them is meant.
//! - `clock`: corrects times that a wrong clock has given.
//! - `job`: the messages between `instarctl` and the server binary, which replays an archive.
//!
//! The server uploads and replays the objects. `object` and `envelope` specify them.
//!
//! Invariants:
//! - An object is never replaced, and appears whole or not at all.
//! - Two objects with one name have the same content, so uploads need no lock.
//! - All objects of a chain belong to one Raft log, and its segments leave out no entry. They may
//!   overlap.
//! - A base is uploaded after the segments that reach its index.

mod archived_log;
mod backend;
mod catalog;
pub mod clock;
pub mod envelope;
pub mod job;
mod limits;
mod object;
mod retention;
mod store;
mod target;
#[cfg(test)]
mod tests;

pub use archived_log::{ArchivedLog, Plan, Range, Summary};
pub use backend::{open, open_for_reading};
pub use catalog::{Catalog, HistorySummary};
pub use object::{Ancestor, Chain, History, Kind, Object, Point, format_time};
pub use retention::Retention;
pub use store::{OpenStore, Store, StoreError};
pub use target::{PlanError, Target};
