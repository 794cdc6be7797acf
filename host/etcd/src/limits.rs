//! Limits of a take-over of an etcd cluster.

pub use instar_config::limits::*;

/// The size of a record in etcd's WAL, far above any request that etcd accepts. A larger length is
/// damage, not the end of an interrupted write.
pub const ETCD_RECORD_BYTES: u64 = 1 << 30;
