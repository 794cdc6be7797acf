//! A *trial* runs a state machine on a private copy of a state, and discards its writes.
//!
//! The dry run, the shadow run and all modes of `machine test` apply entries through a [`Trial`]. `migration` tries
//! the schema migration that `finalise` would start, with the requests that `load` supplies.

mod disk_copy;
mod driver;
pub mod load;
pub mod migration;
pub mod recent;
pub mod requests;
pub mod workload;

pub use self::driver::{Instances, Room, Trial};
