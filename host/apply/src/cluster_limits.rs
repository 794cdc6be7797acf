//! The quota and the retention that are set for the whole cluster. They decide what members propose,
//! and never the result of an entry.

use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::v1::{ClusterLimits, SetLimitsRequest};

use crate::host_table;

const ROW: [u8; 1] = [36];

pub fn cluster_limits(tables: &impl Tables) -> Result<ClusterLimits, StorageError> {
    Ok(host_table::row(tables, &ROW)?.unwrap_or_default())
}

pub(crate) fn set(command: SetLimitsRequest, overlay: &mut Overlay) -> Result<(), StorageError> {
    let (stored, changes) = (cluster_limits(overlay)?, command.changes.unwrap_or_default());
    let limits = ClusterLimits {
        quota_bytes: changes.quota_bytes.or(stored.quota_bytes.filter(|_| !command.resets_quota)),
        retention: changes.retention.or(stored.retention.filter(|_| !command.resets_retention)),
    };
    overlay.put(HOST_TABLE, &ROW, &limits.encode_to_vec())
}
