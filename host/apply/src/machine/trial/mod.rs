//! Tries a state machine on a private copy of a state.
//!
//! The dry run, the shadow run and all modes of `machine test` apply entries through a [`Trial`].
//! `migration` tries what `finalise` leads to, under the requests of `load`.

mod disk_copy;
mod driver;
pub mod load;
pub mod migration;
pub mod recent;
pub mod requests;
pub mod workload;

pub use self::driver::{Instances, Room, Trial};
