//! Verifies that both clusters hold the same data at a revision, for which they need the same compaction.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::replay::{OWN_WRITES, START_OVER};
use super::retry::{self, retried};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::commands::support::watch_stream::{WatchStream, key_request};
use crate::failure::{Cause, Failure};

/// The number of keys per range request.
const BATCH_KEYS: i64 = 1000;

/// etcd answers a watcher of a compacted revision within 100 ms.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The revision to which a cluster is compacted, if that is after `known`.
pub async fn compaction_after(client: &Client, known: i64) -> Result<Option<i64>, Failure> {
    match revisions::read_at(client, known).await {
        Err(failure) if failure.cause == Cause::Compacted => {}
        result => return result.map(|_| None),
    }
    // Only a watch and HashKV report the number.
    let mut stream =
        WatchStream::open(client, key_request(Bytes::from_static(b"\0"), known)).await?;
    let response = tokio::time::timeout(WATCH_TIMEOUT, stream.next(client)).await;
    let response = response.map_err(|_| Failure::deadline())??;
    Ok(response.map(|it| it.compact_revision).filter(|revision| *revision > known))
}

/// Does nothing if the cluster is compacted that far.
pub async fn compact(client: &Client, revision: i64) -> Result<(), Failure> {
    match rpc!(client, Idempotent, kv.compact(pb::CompactionRequest { revision, physical: true })) {
        Err(failure) if failure.cause != Cause::Compacted => Err(failure),
        _ => Ok(()),
    }
}

/// A quick check, before anything is written, that the new cluster is a copy of the old one at `revision`.
pub async fn check_is_copy(old: &Client, new: &Client, revision: i64) -> Result<(), Failure> {
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    let request = pb::RangeRequest {
        key,
        range_end,
        revision,
        limit: BATCH_KEYS,
        keys_only: true,
        ..Default::default()
    };
    let expected = match rpc!(old, Read, kv.range(request.clone())) {
        // The replay reports it, unless the next revision is still there.
        Err(failure) if failure.cause == Cause::Compacted => return Ok(()),
        result => result?,
    };
    let found = rpc!(new, Read, kv.range(request))?;
    let keys = |it: pb::RangeResponse| {
        (it.count, Vec::from_iter(it.kvs.into_iter().map(|it| (it.key, it.mod_revision))))
    };
    if keys(found) == keys(expected) {
        return Ok(());
    }
    let message = format!("the new cluster is not a copy of the old one at revision {revision}");
    Err(Failure::error(message)
        .with_hint(format!("if the endpoints are right, the clusters have diverged: {START_OVER}")))
}

/// Compares the clusters by HashKV, after compacting the new one to the old one's compaction
/// revision.
pub async fn compare(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
) -> Result<(), Failure> {
    match compare_hashes(old_cluster, new_cluster, revision).await {
        Err(failure) if failure.cause == Cause::Compacted => {}
        result => return result,
    }
    // etcd 3.4 and early releases of 3.5 do not hash the revision of their last compaction, where an idle
    // cluster stays. They do serve its keys, and have no older history. After a later compaction, this fails too.
    if has_same_keys(old_cluster, new_cluster, revision).await? {
        compact(new_cluster, revision).await
    } else {
        Err(diverged(format!("the keys differ at revision {revision}")))
    }
}

fn diverged(message: String) -> Failure {
    Failure::error(message).with_hint(format!("the clusters have diverged: {START_OVER}"))
}

async fn compare_hashes(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
) -> Result<(), Failure> {
    let hash = async |client: &Client| {
        rpc!(client, Read, maintenance.hash_kv(pb::HashKvRequest { revision }))
    };
    let (mut old, mut new) = tokio::try_join!(hash(old_cluster), hash(new_cluster))?;
    // While no key is live, etcd also hashes the rows that a compaction has yet to remove.
    if old.compact_revision == new.compact_revision && old.hash != new.hash {
        tokio::time::sleep(retry::INTERVAL).await;
        (old, new) = tokio::try_join!(hash(old_cluster), hash(new_cluster))?;
    }
    if old.compact_revision > new.compact_revision {
        compact(new_cluster, old.compact_revision).await?;
        new = hash(new_cluster).await?;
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
        Err(diverged(format!("HashKV differs at revision {revision}: {from} and {to}")))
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

/// Returns the new cluster's revision, which must not be ahead of the old one's.
pub async fn revision_of_copy(old: &Client, new: &Client) -> Result<i64, Failure> {
    let new_revision = retried(async || revisions::current(new).await).await?;
    let old_revision = retried(async || revisions::current(old).await).await?;
    if new_revision > old_revision {
        let message =
            format!("the new cluster is at revision {new_revision}, the old one at {old_revision}");
        return Err(Failure::error(message)
            .with_hint(format!("unless the endpoints are swapped, {OWN_WRITES}: {START_OVER}")));
    }
    Ok(new_revision)
}
