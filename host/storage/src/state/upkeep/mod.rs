//! Background work on the state file. None of it changes the replicated state.

mod cache;
mod removal;
pub(crate) mod schedule;
pub(crate) mod scrub;
pub(crate) mod space;
