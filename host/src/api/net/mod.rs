//! HEADER

pub(crate) mod connection;
pub(crate) mod listener;
pub(crate) mod ping_policy;
pub(crate) mod rewind;
pub(crate) mod socket;
pub(crate) mod window;
pub(crate) mod workers;
pub(crate) mod write_coalescing;
