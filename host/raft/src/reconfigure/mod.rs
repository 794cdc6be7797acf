//! Membership changes and leadership transfers.
//!
//! [`changer`] executes them on the leader, and [`wire`] encodes changes that followers forward.
//! The rules for a valid change are in `crate::membership`.

pub mod changer;
pub(crate) mod wire;
