//! Many clients that write the largest values, and many watchers that do not read them.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use tonic::{Code, Streaming};

use super::store::{LONG, Store};

const SHARED_KEY: &str = "/other";
const STALLED_KEY: &str = "/stalled";
const CLIENTS: usize = 200;
/// With their previous values, their events exceed the memory limit.
const STALLED: usize = 100;
const VALUE_BYTES: usize = 1_400_000;

/// All clients write at once.
pub async fn put_large_values(store: &Store) -> Result<()> {
    let mut unread = Vec::new();
    for number in 0..CLIENTS {
        unread.push(store.watch(of_key(SHARED_KEY, 0, number % 2 == 0)).await?);
    }
    let value = "v".repeat(VALUE_BYTES);
    let put =
        try_join_all((0..CLIENTS).map(async |_| store.client().put(SHARED_KEY, &value).await))
            .await;
    store.check("large puts")?;
    Ok(put.map(drop)?)
}

/// Each watcher stalls at another value, so that they share no memory. A watcher that reads still gets its events.
/// So does each of the others once it reads again, if it resumes an aborted stream.
pub async fn stall_watchers(store: &Store) -> Result<()> {
    let (client, value) = (store.client(), "v".repeat(VALUE_BYTES));
    let mut revisions = Vec::new();
    for _ in 0..STALLED + 4 {
        revisions.push(client.put(STALLED_KEY, &value).await?.header.unwrap_or_default().revision);
    }
    let mut stalled = Vec::new();
    for (number, four) in revisions.windows(4).take(STALLED).enumerate() {
        stalled.push((four, store.watch(of_key(STALLED_KEY, four[0], number % 4 > 0)).await?));
    }
    let read = async {
        let last = &revisions[STALLED..];
        read_events(store, last, store.watch(of_key(STALLED_KEY, last[0], true)).await?).await?;
        try_join_all(stalled.into_iter().map(|(four, it)| read_events(store, four, it))).await
    };
    let read = tokio::time::timeout(LONG, read).await;
    store.check("stalled watchers")?;
    read?.map(drop)
}

async fn read_events(
    store: &Store,
    mut revisions: &[i64],
    mut responses: Streaming<pb::WatchResponse>,
) -> Result<()> {
    while let Some(&next) = revisions.first() {
        let response = match responses.message().await {
            Err(status) if status.code() == Code::Internal => {
                responses = store.watch(of_key(STALLED_KEY, next, false)).await?;
                continue;
            }
            response => response?.context("the stream has ended")?,
        };
        ensure!(!response.canceled, "at {next}: {response:?}");
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            let Some(&next) = revisions.split_off_first() else { break };
            ensure!((kv.mod_revision, kv.value.len()) == (next, VALUE_BYTES), "at {next}");
        }
    }
    Ok(())
}

fn of_key(key: &'static str, start_revision: i64, prev_kv: bool) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), start_revision, prev_kv, ..Default::default() }
}
