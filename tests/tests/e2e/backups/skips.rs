//! A new history skips the revisions, log indices and terms that the old one can have used.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::eventually;
use tests::watching::{WatchStream, WatchUpdate};
use tests::{needs_etcd, needs_instar};

use super::fixture::{QUEUE, take};
use super::{components, plan, save};

async fn write(client: &Client, key: &str) -> Result<pb::ResponseHeader> {
    client.put(key, "").await?.header.context("no header")
}

/// The revisions of the events that a watcher gets, up to `last`. `Err` has its compact revision.
pub async fn watched(
    client: &Client,
    start_revision: i64,
    last: i64,
) -> Result<Result<Vec<i64>, i64>> {
    let pb::RangeRequest { key, range_end, .. } = prefix("/app/");
    let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let stream = WatchStream::open(client, request).await?;
    let outcome = |log: &tests::watching::Log| {
        let mut revisions = Vec::new();
        for update in log.updates.values().flatten() {
            match update {
                WatchUpdate::Compacted { compact_revision, .. } => {
                    return Some(Err(*compact_revision));
                }
                WatchUpdate::Event { event, .. } => {
                    revisions.extend(event.kv.iter().map(|it| it.mod_revision))
                }
                _ => {}
            }
        }
        revisions.contains(&last).then_some(Ok(revisions))
    };
    stream.wait("the last event", |log| outcome(log).is_some()).await?;
    stream.log(|log| outcome(log)).context("no outcome")
}

/// A fencing token, which is the log index as a module sees it.
async fn token(client: &Client) -> Result<u64> {
    client.call_json(QUEUE, "push", serde_json::json!({ "queue": "q", "item": "job" })).await?;
    Ok(take(client, "q").await?.1)
}

pub async fn restore_reuses_no_revision_index_or_term(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let original = plan(&ctx, 1, "original").start().await?;
    let (ctl, client) = (Ctl::instarctl()?, original.client(0));
    ctl.of(&original.members[0]).activate_module(components(&ctx)?, QUEUE, "/queue/").await?;
    write(&client, "/app/first").await?;
    let saved = write(&client, "/app/mistake").await?.revision;
    let backup = save(&ctx, &original, "backup").await?;
    write(&client, "/app/lost").await?;
    let (mut old_token, mut old) = (token(&client).await?, write(&client, "/app/lost").await?);
    for (name, members) in [("once", 3), ("twice", 1)] {
        let mut cluster =
            ClusterSpec::new(Program::Instar, members, &ctx.directory.join(name)).prepare()?;
        ctl.restore(&cluster, &backup, &[]).await?;
        cluster.start_all().await?;
        let client = cluster.client(members - 1);
        let begun = client.get_serializable("any").await?.header.context("no header")?.revision;
        let (new, new_token) = (write(&client, "/app/new").await?, token(&client).await?);
        ensure!(old.revision < begun && begun < 1 << 53, "{name}: revision {begun} after {old:?}");
        ensure!(
            old.raft_term < new.raft_term && old_token < new_token,
            "{name}: {new:?}, {new_token}"
        );
        for revision in [saved + 1, old.revision, begun - 1] {
            ensure!(watched(&client, revision, new.revision).await? == Err(begun), "{revision}");
            let read = pb::RangeRequest { revision, ..prefix("/app/") };
            let in_txn = vec![pb::RequestOp { request: Some(Request::RequestRange(read.clone())) }];
            let refusals = [
                client.range(read).await.err(),
                client.txn_of(in_txn).await.err(),
                client.compact(revision).await.err(),
            ];
            ensure!(
                refusals
                    .iter()
                    .all(|it| it.as_ref().is_some_and(|it| it.message().contains("compacted"))),
                "{refusals:?}"
            );
        }
        ensure!(watched(&client, saved, new.revision).await? == Ok(vec![saved, new.revision]));
        ensure!(watched(&client, begun, new.revision).await? == Ok(vec![new.revision]));
        let ctl = ctl.of(&cluster.members[0]);
        let history = ctl.succeeds("history /app/").await?;
        ensure!(history.contains("/app/first") && history.contains("/app/new"), "{history}");
        ctl.succeeds(&format!("undo --rev {saved} --yes")[..]).await?;
        ensure!(client.get("/app/mistake").await?.kvs.is_empty());
        client.compact(new.revision).await?;
        cluster.wait_equal().await?;
        (old, old_token) = (new, new_token);
    }
    Ok(Verdict::Passed)
}

pub async fn forced_cluster_reuses_no_revision(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory).start().await?;
    write(&cluster.client(0), "/app/kept").await?;
    cluster.members[0].terminate().await?;
    let old = eventually("a write", async || write(&cluster.client(1), "/app/lost").await).await?;
    cluster.kill_all();
    cluster.members[0].set_flag("force-new-cluster", "true");
    cluster.members[0].start().await?;
    let client = cluster.client(0);
    let new = write(&client, "/app/new").await?;
    ensure!(
        new.revision > old.revision + 1 && new.raft_term > old.raft_term,
        "{new:?} after {old:?}"
    );
    ensure!(watched(&client, old.revision + 1, new.revision).await?.is_err());
    ensure!(client.get("/app/kept").await?.kvs.len() == 1);
    Ok(Verdict::Passed)
}

pub async fn etcd_restores_the_skipped_revision(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let mut cluster = plan(&ctx, 1, "original").start().await?;
    let saved = write(&cluster.client(0), "/app/first").await?.revision;
    for (program, ctl) in [(Program::Instar, Ctl::instarctl()?), (Program::Etcd, Ctl::etcdutl()?)] {
        let (name, before) = (format!("{program:?}"), cluster.client(0).hash_kv(0).await?);
        let backup = save(&ctx, &cluster, &name).await?;
        cluster = ClusterSpec::new(program, 1, &ctx.directory.join(name)).prepare()?;
        ctl.restore(&cluster, &backup, &[]).await?;
        cluster.start_all().await?;
        let after = cluster.client(0).hash_kv(0).await?;
        let is_same = (after.hash, after.hash_revision) == (before.hash, before.hash_revision);
        ensure!(is_same == (program == Program::Etcd), "{after:?} after {before:?}");
    }
    let new = write(&cluster.client(0), "/app/new").await?.revision;
    ensure!(watched(&cluster.client(0), saved, new).await? == Ok(vec![saved, new]));
    Ok(Verdict::Passed)
}
