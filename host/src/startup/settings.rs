//! Values that follow from the flags and the data directory.

use instar_config::{Config, Url};
use instar_raft::LocalIdentity;
use instar_storage::{DataDir, Identity};

pub fn local_identity(data: &DataDir) -> LocalIdentity {
    let Identity { cluster_id, member_id, incarnation } = *data.identity();
    LocalIdentity { cluster_id, member_id, data_incarnation: incarnation }
}

pub fn urls(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

/// As in etcd: 1.5 election timeouts, rounded up to whole seconds.
pub fn minimum_lease_ttl_s(config: &Config) -> i64 {
    let ticks = config.election_timeout_ms / config.heartbeat_interval_ms.max(1);
    let minimum_ms = u64::from(3 * ticks / 2) * u64::from(config.heartbeat_interval_ms);
    minimum_ms.div_ceil(1_000) as i64
}
