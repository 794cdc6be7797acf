//! Verifies that both clusters hold the same data at a revision. HashKV covers the history, so two
//! hashes are comparable only if both clusters are compacted to the same revision.

use std::time::Duration;

use bytes::Bytes;
use instar_plan::read::{At, Pager, Pairs, prefix_span};
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use super::fence::{OWN_WRITES, START_OVER};
use super::replay::COMPACTED_PAST;
use super::retry::{self, retried};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::remote::Remote;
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

/// Proves, without a write, that the new cluster is a copy of the old one at `revision`.
pub async fn prove_copy(old: &Client, new: &Client, revision: i64) -> Result<(), Failure> {
    let proof = async || {
        if has_same_first_keys(old, new, revision).await? {
            return compare(old, new, revision, Compaction::Keep).await;
        }
        let message =
            format!("the new cluster is not a copy of the old one at revision {revision}");
        let hint = format!("if the endpoints are right, the clusters have diverged: {START_OVER}");
        Err(Failure::error(message).with_hint(hint))
    };
    match retried(proof).await {
        Err(failure) if failure.cause == Cause::Compacted => {
            Err(Failure::error(COMPACTED_PAST).with_hint(START_OVER))
        }
        result => result,
    }
}

/// A quick check that `revision` made the same changes in both clusters. Returns false if a client
/// wrote that revision to the new cluster, or if the old cluster is compacted past it.
pub async fn has_same_revision(old: &Client, new: &Client, revision: i64) -> Result<bool, Failure> {
    if revisions::current(old).await? < revision {
        return Ok(false);
    }
    if let (Some(old), Some(new)) = tokio::try_join!(events(old, revision), events(new, revision))?
    {
        return Ok(old == new);
    }
    match has_same_first_keys(old, new, revision).await {
        Err(failure) if failure.cause == Cause::Compacted => Ok(false),
        result => result,
    }
}

/// `None` for the first revision, and for one that a compaction may have changed.
async fn events(client: &Client, revision: i64) -> Result<Option<Vec<Event>>, Failure> {
    if revision <= 1 {
        return Ok(None);
    }
    match revisions::read_at(client, revision - 1).await {
        Err(failure) if failure.cause == Cause::Compacted => return Ok(None),
        result => result?,
    };
    let request = pb::WatchCreateRequest {
        range_end: Bytes::from_static(b"\0"),
        ..key_request(Bytes::from_static(b"\0"), revision)
    };
    let response = WatchStream::open(client, request).await?.next(client).await?;
    let mut events = response.map(|it| it.events).unwrap_or_default();
    events.retain(|event| event.kv.as_ref().is_some_and(|it| it.mod_revision == revision));
    Ok(Some(events).filter(|it| !it.is_empty()))
}

/// Compares the number of keys, and the revisions of the first ones.
async fn has_same_first_keys(old: &Client, new: &Client, revision: i64) -> Result<bool, Failure> {
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    let request = pb::RangeRequest {
        key,
        range_end,
        revision,
        limit: BATCH_KEYS,
        keys_only: true,
        ..Default::default()
    };
    let expected = rpc!(old, Read, kv.range(request.clone()))?;
    let found = rpc!(new, Read, kv.range(request))?;
    let keys = |it: pb::RangeResponse| {
        (it.count, Vec::from_iter(it.kvs.into_iter().map(|it| (it.key, it.mod_revision))))
    };
    Ok(keys(found) == keys(expected))
}

/// What a comparison does if the old cluster is compacted further than the new one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    /// Compacts the new cluster too.
    Repeat,
    /// Compares all keys and values instead of the hashes.
    Keep,
}

/// Compares the clusters by HashKV.
pub async fn compare(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
    compaction: Compaction,
) -> Result<(), Failure> {
    match compare_hashes(old_cluster, new_cluster, revision, compaction).await {
        Err(failure) if failure.cause == Cause::Compacted => {}
        result => return result,
    }
    // etcd 3.4 and early releases of 3.5 refuse HashKV at their compact revision, which is where an
    // idle cluster stays. They still serve its keys, and no older history exists, so compare the
    // keys instead. If the cluster is compacted past the revision, that fails too.
    compare_keys(old_cluster, new_cluster, revision).await?;
    match compaction {
        Compaction::Repeat => compact(new_cluster, revision).await,
        Compaction::Keep => Ok(()),
    }
}

fn diverged(message: String) -> Failure {
    Failure::error(message).with_hint(format!("the clusters have diverged: {START_OVER}"))
}

async fn compare_hashes(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
    compaction: Compaction,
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
    if compaction == Compaction::Repeat && old.compact_revision > new.compact_revision {
        compact(new_cluster, old.compact_revision).await?;
        new = hash(new_cluster).await?;
    }
    if old.compact_revision != new.compact_revision {
        // For the revision of its last compaction, etcd returns the hash cached before
        // compacting. No older history remains at that revision, so comparing the keys is
        // sufficient.
        compare_keys(old_cluster, new_cluster, revision).await
    } else if old.hash == new.hash {
        Ok(())
    } else {
        let (from, to) = (old.hash, new.hash);
        Err(diverged(format!("HashKV differs at revision {revision}: {from} and {to}")))
    }
}

async fn compare_keys(
    old_cluster: &Client,
    new_cluster: &Client,
    revision: i64,
) -> Result<(), Failure> {
    let remotes = [old_cluster, new_cluster].map(Remote::patient);
    let [old, new] = remotes
        .each_ref()
        .map(|it| Pager::new(it, prefix_span(&Bytes::new()), At::Revision(revision)));
    let mut pairs = Pairs::new(old, new);
    while let Some((_, [old, new])) = pairs.next().await? {
        if old != new {
            return Err(diverged(format!("the keys differ at revision {revision}")));
        }
    }
    Ok(())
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
