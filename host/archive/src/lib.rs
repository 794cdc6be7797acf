//! The continuous archive: base snapshots and the committed log, as objects in a store.
//!
//! - `object`: the names of objects, which say what they hold.
//! - `envelope`: compression and encryption of an object's content.
//! - `store`: the trait of a store; `backend` implements it for directories and S3.
//! - `catalog`: what a list of objects can restore; `retention`: what may be deleted.
//! - `job`: the messages between `instarctl` and the server binary, which replays an archive.
//!
//! The server uploads and replays the objects. `docs/on-disk-format.md` specifies them.
//!
//! Invariants:
//! - Two objects with one name have the same content, so uploads need no lock.
//! - All objects of a chain belong to one Raft log, and its segments leave out no entry. They may
//!   overlap.
//! - A base is uploaded after the segments that reach its index.

mod backend;
mod catalog;
pub mod envelope;
pub mod job;
mod object;
mod retention;
mod store;
#[cfg(test)]
mod tests;

pub use backend::open;
pub use catalog::{Catalog, Plan, PlanError, Range, Summary, Target};
pub use object::{Chain, Kind, Object, Point, format_time};
pub use store::{OpenStore, Store, StoreError};
