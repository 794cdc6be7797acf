//! Many clients that write the largest values, and many watchers that do not read them.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tonic::Streaming;

use super::store::Store;
use crate::metrics::metric;

const KEY: &str = "/other";
const CLIENTS: usize = 200;
const VALUE_BYTES: usize = 1_400_000;
const SENT_EVENTS: &str = "etcd_debugging_mvcc_events_total";

/// All clients write at once.
pub async fn put_large_values(store: &Store) -> Result<()> {
    let mut unread = Vec::new();
    for number in 0..CLIENTS {
        unread.push(watch(store, 0, number % 2 == 0).await?);
    }
    let value = "v".repeat(VALUE_BYTES);
    let put = try_join_all((0..CLIENTS).map(async |_| store.client().put(KEY, &value).await)).await;
    store.check("large puts")?;
    Ok(put.map(drop)?)
}

/// Each watcher stalls at another value, so that they share no memory. Once their clients read, every watcher gets
/// each event from its start on, or ends as compacted.
pub async fn stall_watchers(store: &Store) -> Result<()> {
    let (client, value) = (store.client(), "v".repeat(VALUE_BYTES));
    let mut revisions = Vec::new();
    for _ in 0..CLIENTS + 4 {
        revisions.push(client.put(KEY, &value).await?.header.unwrap_or_default().revision);
    }
    let mut stalled = Vec::new();
    for (number, revision) in revisions[..CLIENTS].iter().enumerate() {
        stalled.push((*revision, watch(store, *revision, number % 2 == 0).await?));
    }
    let address = &store.cluster.members[0].address;
    tests::wait::until("no watcher can get another event", async || {
        let sent = metric(address, SENT_EVENTS).await?;
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        Ok(metric(address, SENT_EVENTS).await? == sent)
    })
    .await
    .or_else(|error| store.check("stalled watchers").and(Err(error)))?;
    let read = try_join_all(stalled.into_iter().map(|(first, it)| read_four(first, it))).await;
    store.check("stalled watchers that read again")?;
    ensure!(read?.contains(&true), "every watcher has ended");
    Ok(())
}

/// Returns false if the watcher has ended for lack of memory.
async fn read_four(first: i64, mut responses: Streaming<pb::WatchResponse>) -> Result<bool> {
    let mut next = first;
    while next < first + 4 {
        let response = responses.message().await?.context("the stream has ended")?;
        if response.canceled {
            ensure!(response.compact_revision == next + 1, "at {next}: {response:?}");
            return Ok(false);
        }
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            ensure!((kv.mod_revision, kv.value.len()) == (next, VALUE_BYTES), "at {next}");
            next += 1;
        }
    }
    Ok(true)
}

/// On a connection of its own.
async fn watch(
    store: &Store,
    start_revision: i64,
    prev_kv: bool,
) -> Result<Streaming<pb::WatchResponse>> {
    let create =
        pb::WatchCreateRequest { key: KEY.into(), start_revision, prev_kv, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    Ok(store.client().watch.watch(requests).await?.into_inner())
}
