//! HEADER

pub(crate) mod flush_callbacks;
pub(crate) mod force_new_cluster;
pub(crate) mod recovery;
pub(crate) mod sizes;
pub(crate) mod store;
pub(crate) mod sync_scheduler;
pub(crate) mod writer;
