//! Many clients that write the largest values, and many watchers that do not read them.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tonic::{Code, Streaming};

use super::store::{LONG, Store};

const KEY: &str = "/other";
const CLIENTS: usize = 200;
/// With their previous values, their events exceed the memory limit.
const STALLED: usize = 100;
const VALUE_BYTES: usize = 1_400_000;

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

/// Each watcher stalls at another value, so that they share no memory. A watcher that reads still gets its events.
/// So does each of the others once it reads again, if it resumes an aborted stream.
pub async fn stall_watchers(store: &Store) -> Result<()> {
    let (client, value) = (store.client(), "v".repeat(VALUE_BYTES));
    let mut revisions = Vec::new();
    for _ in 0..STALLED + 4 {
        revisions.push(client.put(KEY, &value).await?.header.unwrap_or_default().revision);
    }
    let mut stalled = Vec::new();
    for (number, revision) in revisions[..STALLED].iter().enumerate() {
        stalled.push((*revision, watch(store, *revision, number % 4 > 0).await?));
    }
    let read = async {
        let last = revisions[STALLED];
        read_four(store, last, watch(store, last, true).await?).await?;
        try_join_all(stalled.into_iter().map(|(first, it)| read_four(store, first, it))).await
    };
    let read = tokio::time::timeout(LONG, read).await;
    store.check("stalled watchers")?;
    read?.map(drop)
}

async fn read_four(
    store: &Store,
    first: i64,
    mut responses: Streaming<pb::WatchResponse>,
) -> Result<()> {
    let mut next = first;
    while next < first + 4 {
        let response = match responses.message().await {
            Err(status) if status.code() == Code::Internal => {
                responses = watch(store, next, false).await?;
                continue;
            }
            response => response?.context("the stream has ended")?,
        };
        ensure!(!response.canceled, "at {next}: {response:?}");
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            ensure!((kv.mod_revision, kv.value.len()) == (next, VALUE_BYTES), "at {next}");
            next += 1;
        }
    }
    Ok(())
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
