//! Requests and commands that delete or write the whole store.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::{try_join, try_join_all};
use proto::etcdserverpb as pb;
use tests::client::prefix;

use super::large_values::{put_large_values, stall_watchers};
use super::limit::Limit;
use super::store::{LEASE, LONG, PREFIX, Store};

#[derive(Debug, Clone, Copy)]
pub enum Write {
    /// With watchers, and then a crash, a new member and a compaction.
    Delete,
    DeleteWithPreviousValues,
    /// The member is killed while it applies the delete.
    InterruptedDelete,
    Revoke,
    DeleteWithModules,
    /// The module writes a key for each change. A delete may be refused, and a revocation may not.
    DeleteWithPublishedKeys,
    /// Of the file that the reads have exported.
    Import,
    LargePuts,
    StalledWatchers,
    NewMember,
}

impl Write {
    pub const ALL: [Write; 10] = [
        Write::Delete,
        Write::DeleteWithPreviousValues,
        Write::InterruptedDelete,
        Write::Revoke,
        Write::DeleteWithModules,
        Write::DeleteWithPublishedKeys,
        Write::Import,
        Write::LargePuts,
        Write::StalledWatchers,
        Write::NewMember,
    ];

    pub async fn run(self, store: &mut Store) -> Result<()> {
        match self {
            Write::Delete => {
                delete_beside_watchers(store, async |store| delete(store).await).await?;
                store.restart(async |_| Ok(())).await?;
                store.ctl()?.succeeds("history /large/ --limit 1").await?;
                add_member(store).await
            }
            Write::DeleteWithPreviousValues => delete_with_previous_values(store).await,
            Write::InterruptedDelete => interrupt_delete(store).await,
            Write::Revoke if store.shape.leases == 0 => Ok(()),
            Write::Revoke => revoke(store).await,
            Write::DeleteWithModules => {
                store.ctl()?.succeeds("module install audit --grant /large/").await?;
                store.check("installing a module")?;
                let deleted = store.ctl()?.run("del /large/ --prefix").await?;
                if deleted.stderr.contains("module audit") {
                    ensure!(store.count().await?.0 == store.shape.keys, "{deleted:?}");
                    return Ok(());
                }
                store.wait_for_keys(0).await
            }
            Write::DeleteWithPublishedKeys => delete_with_published_keys(store).await,
            Write::Import => {
                delete(store).await?;
                let revision =
                    store.client().put("/other", "").await?.header.unwrap_or_default().revision;
                store.ctl()?.succeeds(&format!("compaction {revision} --physical")[..]).await?;
                store.check("a compaction")?;
                store.ctl()?.succeeds("import export.jsonl --drop-leases").await?;
                store.wait_for_keys(store.shape.keys).await
            }
            Write::LargePuts => put_large_values(store).await,
            Write::StalledWatchers => stall_watchers(store).await,
            Write::NewMember => add_member(store).await,
        }
    }
}

async fn revoke(store: &Store) -> Result<()> {
    drop(store.client().revoke(LEASE).await);
    let keys = store.shape.keys;
    store.wait_for_keys(keys - keys.div_ceil(store.shape.leases as usize)).await
}

/// Returns the command that installs it, which must run in `directory`.
pub fn publishing_audit(directory: &Path) -> Result<&'static str> {
    std::fs::write(directory.join("audit.yaml"), "publish: /audit/\nvalues: true\n")?;
    Ok("module install audit --grant /large/ --grant /audit/ --config audit.yaml")
}

async fn delete_with_published_keys(store: &Store) -> Result<()> {
    store.ctl()?.succeeds(publishing_audit(&store.directory)?).await?;
    let deleted = store.ctl()?.run("del /large/ --prefix").await?;
    store.check("a delete with published keys")?;
    if !deleted.stderr.contains("change fewer keys at once") {
        return store.wait_for_keys(0).await;
    }
    ensure!(store.count().await? == (store.shape.keys, store.filled_at), "{deleted:?}");
    revoke(store).await
}

async fn delete(store: &Store) -> Result<()> {
    if let Err(status) = store.client().delete(PREFIX, "/large0").await {
        store.check("a delete")?;
        ensure!(status.message().contains("timed out"), "{status}");
    }
    store.wait_for_keys(0).await
}

pub async fn delete_with_previous_values(store: &Store) -> Result<()> {
    let deleted = store.ctl()?.run("del /large/ --prefix --prev-kv -w protobuf").await?;
    store.check("a delete with previous values")?;
    if deleted.succeeded() || deleted.stderr.contains("timed out") {
        return store.wait_for_keys(0).await;
    }
    store.expect_refusal(&deleted.stderr).await
}

async fn interrupt_delete(store: &mut Store) -> Result<()> {
    let (client, keys) = (store.client(), store.shape.keys);
    let committed = client.status().await?.raft_index;
    let other = store.client();
    let deleting = tokio::spawn(async move { other.delete(PREFIX, "/large0").await });
    tests::wait::until("the delete is committed", async || {
        Ok(client.status().await?.raft_index > committed)
    })
    .await?;
    store.restart(async |_| Ok(())).await?;
    deleting.abort();
    let left = store.count().await?;
    ensure!([(0, store.filled_at + 1), (keys, store.filled_at)].contains(&left), "{left:?}");
    Ok(())
}

fn watch_of_delete(store: &Store) -> pb::WatchCreateRequest {
    let pb::RangeRequest { key, range_end, .. } = prefix(PREFIX);
    let start_revision = store.filled_at + 1;
    pb::WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() }
}

/// Their fragments do not fit at once, so they wait for memory in the middle of the revision.
pub async fn delete_beside_many_watchers(store: &Store) -> Result<()> {
    let request = pb::WatchCreateRequest { fragment: true, ..watch_of_delete(store) };
    let watched = try_join_all((0..50).map(|_| watch(store, request.clone(), store.shape.keys)));
    let done = tokio::time::timeout(LONG, try_join(watched, delete(store))).await;
    store.check("a delete beside many watchers")?;
    done?.map(drop)
}

/// `delete` removes all keys in one revision.
pub async fn delete_beside_watchers(
    store: &Store,
    delete: impl AsyncFnOnce(&Store) -> Result<()>,
) -> Result<()> {
    let all = watch_of_delete(store);
    let start_revision = all.start_revision;
    let one = pb::WatchCreateRequest {
        key: store.shape.key(7).into(),
        range_end: Default::default(),
        ..all.clone()
    };
    let keys = store.shape.keys;
    let watchers = [
        (one, 1),
        (pb::WatchCreateRequest { fragment: true, ..all.clone() }, keys),
        (all.clone(), keys),
        (all, keys),
    ];
    let watched = try_join_all(watchers.map(|(request, events)| watch(store, request, events)));
    let done = tokio::time::timeout(LONG, try_join(watched, delete(store))).await;
    store.check("a delete beside watchers")?;
    done??;
    store.client().put("/other", "").await?;
    let other =
        pb::WatchCreateRequest { key: "/other".into(), start_revision, ..Default::default() };
    watch(store, other, 1).await?;
    store.check("a watcher that resumes on another key")
}

/// Resumes if the member aborts the stream, because a busy client has not read while others waited for memory.
async fn watch(store: &Store, request: pb::WatchCreateRequest, events: usize) -> Result<()> {
    let is_aborted = |status: &tonic::Status| status.code() == tonic::Code::Internal;
    loop {
        match watch_once(store, request.clone(), events).await {
            Err(error) if error.downcast_ref().is_some_and(is_aborted) => {}
            ended => return ended,
        }
    }
}

/// Only a watcher without fragments may end as compacted, and only if its response would be large.
async fn watch_once(store: &Store, request: pb::WatchCreateRequest, events: usize) -> Result<()> {
    let mut responses = store.watch(request.clone()).await?;
    let (mut received, mut last_key) = (0, bytes::Bytes::new());
    while received < events {
        let response = responses.message().await?.context("the stream has ended")?;
        if response.canceled {
            let bytes = events * (2 * store.shape.key_bytes + store.shape.value_bytes + 50);
            if request.fragment
                || bytes < 60 << 20
                || response.compact_revision != store.filled_at + 2
            {
                bail!("after {received} of {events} events: {response:?}");
            }
            ensure!(received == 0 && response.cancel_reason.contains("fragments"), "{response:?}");
            return Ok(());
        }
        received += response.events.len();
        ensure!(
            response.created || response.fragment == (received < events),
            "a revision was split"
        );
        for event in response.events {
            let (key, previous) =
                (event.kv.unwrap_or_default().key, event.prev_kv.unwrap_or_default());
            ensure!(key > last_key, "{key:?} after {last_key:?}");
            ensure!(
                !request.prev_kv || previous.value.len() == store.shape.value_bytes,
                "no value of {key:?}"
            );
            last_key = key;
        }
    }
    ensure!(received == events, "{received} of {events} events");
    Ok(())
}

/// One member sends a snapshot, and the other receives it and builds its index.
async fn add_member(store: &mut Store) -> Result<()> {
    let at = store.cluster.add(0, true).await?;
    let limit = Limit::start(&mut store.cluster.members[at]).await?;
    let (client, keys) = (store.cluster.client(at), store.count().await?);
    let request = pb::RangeRequest { count_only: true, serializable: true, ..prefix(PREFIX) };
    let has_keys = async || {
        let counted = client.range(request.clone()).await;
        Ok(counted
            .is_ok_and(|it| (it.count as usize, it.header.unwrap_or_default().revision) == keys))
    };
    let joined =
        tests::wait::Wait::new("the new member has the keys").at_most(LONG).until(has_keys).await;
    limit.check("a new member")?;
    drop(limit);
    store.cluster.members.truncate(1);
    joined
}
