//! Uses zones and leader priorities to decide which member should lead ([`handover`]), and which member sends
//! a snapshot ([`sources`], [`race`]). [`probe`] measures the links between members.
//!
//! None of it is needed for safety. It only chooses among steps that Raft allows at any time.

pub(super) mod handover;
pub(super) mod probe;
pub(super) mod race;
pub(super) mod sources;
