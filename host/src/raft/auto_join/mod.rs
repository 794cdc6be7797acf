//! `--auto-join`: a member without usable data gets a new ID from the leader, or founds the cluster.
//!
//! [`applicant`] runs in that member before Raft starts, and [`admission`] in the running members.
//!
//! Invariants:
//! - An empty member takes the ID in its flags only if every initial member has said that it has no
//!   data. A vote or an acknowledgement that it has forgotten would have left a trace on one of them.
//! - Otherwise it gets an ID that no data directory has had, and no vote until it has caught up.
//! - The leader replaces a member only with a quorum, and only if that member does not respond.

pub(crate) mod admission;
pub(crate) mod applicant;
mod place;
