//! Verifies that both clusters hold the same data at a revision.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::replay::START_OVER;
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// The number of keys per range request.
const BATCH_KEYS: i64 = 1000;

/// Compares the clusters by HashKV, after compacting the new one to the old one's compaction
/// revision.
pub async fn compare(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
) -> Result<(), Failure> {
    let request = pb::HashKvRequest { revision };
    let old = rpc!(old_cluster, Read, maintenance.hash_kv(request))?;
    let mut new = rpc!(new_cluster, Read, maintenance.hash_kv(request))?;
    if old.compact_revision > new.compact_revision {
        let compaction = pb::CompactionRequest { revision: old.compact_revision, physical: true };
        rpc!(new_cluster, Never, kv.compact(compaction))?;
        new = rpc!(new_cluster, Read, maintenance.hash_kv(request))?;
    }
    let is_equal = if old.compact_revision == new.compact_revision {
        old.hash == new.hash
    } else {
        // For the revision of its last compaction, etcd returns the hash cached before
        // compacting. No older history remains at that revision, so comparing the keys is
        // sufficient.
        has_same_keys(old_cluster, new_cluster, revision).await?
    };
    if is_equal {
        Ok(())
    } else {
        let (from, to) = (old.hash, new.hash);
        let message = format!("HashKV differs at revision {revision}: {from} and {to}");
        let hint = format!("the clusters have diverged: {START_OVER}");
        Err(Failure::error(message).with_hint(hint))
    }
}

async fn has_same_keys(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
) -> Result<bool, Failure> {
    let zero = Bytes::from_static(b"\0");
    let mut key = zero.clone();
    loop {
        let range_end = zero.clone();
        let request =
            pb::RangeRequest { key, range_end, limit: BATCH_KEYS, revision, ..Default::default() };
        let old = rpc!(old_cluster, Read, kv.range(request.clone()))?;
        let new = rpc!(new_cluster, Read, kv.range(request))?;
        if old.kvs != new.kvs {
            return Ok(false);
        }
        match old.kvs.last() {
            Some(last) if old.more => key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(true),
        }
    }
}
