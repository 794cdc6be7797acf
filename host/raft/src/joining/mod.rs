//! The protocol with which a starting member finds and joins its cluster, before it has started Raft.
//!
//! A starting member reads what its own files say about the cluster ([`record`]), and asks its peers what
//! they know ([`survey`]). Meanwhile it answers other starting members ([`responder`]). `host::server::start`
//! then decides what the member does. With `--auto-join`, the member asks to join, and the leader
//! ([`admission`]) adds it or lets it replace an existing member ([`place`]).
//!
//! Invariants:
//! - A survey changes nothing. Only `survey::ask_to_join` can change the membership.
//! - A joining member gets an ID that no data directory has had, and no vote until it has caught up.
//! - With authentication on, a member joins only with a verified peer certificate, or at URLs that an operator
//!   has given to a member that has never run.
//! - The leader replaces a member only with a quorum, and only if that member does not respond.
//! - If the joining member has a different address than the member that it replaces, that member must also
//!   have been absent for `--auto-join-new-address-delay`.

pub(crate) mod admission;
pub mod place;
pub mod record;
pub mod responder;
pub mod survey;
