//! What members say to each other before one of them has started Raft.
//!
//! A starting member reads its [`record`], makes a [`survey`] of its peers, and meanwhile has a
//! [`responder`]. `host::server::start` decides what follows. With `--auto-join`, the leader's
//! [`admission`] then gives it a [`place`].
//!
//! Invariants:
//! - A survey changes nothing. Only `survey::ask_to_join` can change the membership.
//! - A joining member gets an ID that no data directory has had, and no vote until it has caught up.
//! - The leader replaces a member only with a quorum, and only if that member does not respond.
//! - From another address, it does so only after `--auto-join-new-address-delay`.

pub(crate) mod admission;
pub mod place;
pub mod record;
pub mod responder;
pub mod survey;
