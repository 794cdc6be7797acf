//! Regression tests for etcd's known watch bugs, named after their etcd issue numbers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::mvccpb::event::EventType;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::watching::{Log, WatchStream, WatchUpdate};
use tonic::Code;

pub async fn known_etcd_bugs_are_absent(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    progress_follows_events_15220(&client).await?;
    no_progress_before_start_revision_20221(&client).await?;
    delete_at_compacted_revision_is_delivered_19179(&client).await?;
    compaction_loses_no_delete_18089(&client).await?;
    Ok(Verdict::Passed)
}

fn watch_request(key: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), start_revision, ..Default::default() }
}

async fn put(client: &Client, key: &str) -> Result<i64> {
    Ok(client.put(key, "v").await?.header.unwrap_or_default().revision)
}

fn revisions(log: &Log) -> Vec<i64> {
    let revision = |update: &WatchUpdate| match update {
        WatchUpdate::Event { event, .. } => event.kv.as_ref().map(|kv| kv.mod_revision),
        _ => None,
    };
    log.updates.values().flatten().filter_map(revision).collect()
}

/// Under concurrent puts, a progress response comes after all events up to its revision.
async fn progress_follows_events_15220(client: &Client) -> Result<()> {
    const PUTS: usize = 2_000;
    let stream = WatchStream::open_with(client, watch_request("p", 0), true, false).await?;
    let writer = client.clone();
    let writing = tokio::spawn(async move {
        let mut revision = 0;
        for _ in 0..PUTS {
            revision = put(&writer, "p").await?;
        }
        anyhow::Ok(revision)
    });
    while !writing.is_finished() {
        stream.request_progress().await?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let last = writing.await??;
    stream.wait("the last put", |log| log.events(0) == PUTS).await?;
    let responses = stream.log(|log| std::mem::take(&mut log.responses));
    let (mut progress_revision, mut progress_count) = (0, 0);
    for response in responses.iter().filter(|response| !response.created) {
        match response.events.first().and_then(|event| event.kv.as_ref()) {
            Some(kv) => {
                ensure!(
                    kv.mod_revision > progress_revision,
                    "progress {progress_revision} was reported before {kv:?}"
                )
            }
            None => {
                progress_revision = response.header.unwrap_or_default().revision;
                progress_count += 1;
            }
        }
    }
    ensure!(progress_count > 0 && progress_revision <= last, "{progress_count} progress responses");
    Ok(())
}

/// A watcher with a future start revision receives no progress and no events before that revision.
async fn no_progress_before_start_revision_20221(client: &Client) -> Result<()> {
    let revision = put(client, "f").await?;
    let request =
        pb::WatchCreateRequest { progress_notify: true, ..watch_request("f", revision + 3) };
    let stream = WatchStream::open(client, request).await?;
    stream.request_progress().await?;
    for _ in 0..4 {
        put(client, "f").await?;
    }
    stream.wait("the events from the start revision", |log| log.events(0) == 2).await?;
    ensure!(
        stream.log(|log| revisions(log)) == [revision + 3, revision + 4],
        "unexpected revisions"
    );
    stream.request_progress().await?;
    stream.wait("progress", |log| log.progress.last() == Some(&(revision + 4))).await?;
    // The server may have read the first request only after the puts, and then rightly answered it.
    let progress = stream.log(|log| log.progress.clone());
    ensure!(progress.iter().all(|at| *at >= revision + 3), "progress too early: {progress:?}");
    Ok(())
}

/// A watch that starts at the compacted revision receives a deletion at that revision.
async fn delete_at_compacted_revision_is_delivered_19179(client: &Client) -> Result<()> {
    put(client, "d").await?;
    let deleted = client.delete("d", "").await?.header.unwrap_or_default().revision;
    client.compact(deleted).await?;
    let stream = WatchStream::open(client, watch_request("d", deleted)).await?;
    stream.wait("the deletion", |log| log.events(0) == 1).await?;
    let is_delete = |update: &WatchUpdate| match update {
        WatchUpdate::Event { event, .. } => event.r#type() == EventType::Delete,
        _ => false,
    };
    ensure!(stream.log(|log| log.updates.values().flatten().any(is_delete)), "no deletion");
    ensure!(stream.log(|log| revisions(log)) == [deleted], "unexpected revision");
    Ok(())
}

/// Alternates deletions and compactions, and starts a new watcher at each compacted revision.
async fn compaction_loses_no_delete_18089(client: &Client) -> Result<()> {
    for _ in 0..20 {
        let first = put(client, "c").await?;
        let second = client.delete("c", "").await?.header.unwrap_or_default().revision;
        put(client, "c").await?;
        let fourth = client.delete("c", "").await?.header.unwrap_or_default().revision;
        for start in [first, second] {
            client.compact(start).await?;
            let stream = WatchStream::open(client, watch_request("c", start)).await?;
            let expected: Vec<i64> = (start..=fourth).collect();
            stream
                .wait("all events since the compaction", |log| log.events(0) == expected.len())
                .await?;
            let received = stream.log(|log| revisions(log));
            ensure!(received == expected, "received {received:?}, expected {expected:?}");
        }
    }
    Ok(())
}

/// A stream that requires a leader ends when the leader is lost. Other streams keep waiting.
pub async fn leader_loss_ends_require_leader_stream(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let requires_leader =
        WatchStream::open_with(&client, watch_request("k", 0), false, true).await?;
    let plain = WatchStream::open(&client, watch_request("k", 0)).await?;
    cluster.members[1].kill();
    cluster.members[2].kill();
    let end = requires_leader.ended().await?;
    ensure!(end.code() == Code::Unavailable && end.message() == "etcdserver: no leader", "{end}");
    let rejected = WatchStream::open_with(&client, watch_request("k", 0), false, true).await;
    let rejected = rejected.err().context("a stream was opened without a leader")?;
    ensure!(rejected.message() == "etcdserver: no leader", "{rejected}");

    cluster.members[1].start().await?;
    cluster.members[0].retry_until_ok(async || client.put("k", "v").await).await?;
    plain.wait("the put", |log| log.events(0) >= 1).await?;
    Ok(Verdict::Passed)
}
