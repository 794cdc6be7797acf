//! Regression tests for etcd's known correctness bugs, named after their etcd issue numbers.
//! Single-member watch bugs are in `watch`. docs/contributing/testing.md lists them all.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{ClusterSpec, Member};
use tests::load::Ledger;
use tests::wait::until;
use tests::watching::{WatchStream, WatchUpdate};
use tonic::Code;

use crate::membership::{got_snapshot, with_short_log};

/// The puts that a paused member misses in the first round, and the limit on rounds. Each round
/// doubles the missed puts.
const MISSED_PUTS: u64 = 4_000;
const MAX_ROUNDS: u32 = 5;
const WATCHED_PUTS: usize = 20;

/// In etcd, a partitioned member that received a snapshot sent its watchers duplicate events.
pub async fn watch_continues_across_snapshot_15271(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = with_short_log(&ctx, 3).start().await?;
    let leader = cluster.leader().await?;
    let behind = (leader + 1) % 3;
    let writer = cluster.client((behind + 1) % 3);
    let mut up = cluster.addresses();
    up.remove(behind);
    let request =
        pb::WatchCreateRequest { key: "w".into(), start_revision: 1, ..Default::default() };
    let watcher = WatchStream::open(&cluster.client(behind), request).await?;
    let mut expected = put_some(&writer).await?;
    watcher.wait("the initial events", |log| log.events(0) == expected.len()).await?;

    // A snapshot that starts before the leader notices the pause holds only entries that are in the
    // member's socket buffers too. The member would never install it. The leader may have logged
    // the same line while the members started, so count the lines.
    let silences = |member: &Member| member.log().matches("the peer does not answer").count();
    let before = silences(&cluster.members[leader]);
    cluster.members[behind].pause()?;
    if ctx.is_instar() {
        let noticed = async || Ok(silences(&cluster.members[leader]) > before);
        until("the leader notices the pause", noticed).await?;
    }

    // The test cannot see whether the others have purged the missed entries: the leader keeps them
    // while it considers the member reachable. So miss more in each round, until a snapshot is
    // sent.
    let ledger = Ledger::start("missed", &up, 64);
    let mut round = 0;
    while !got_snapshot(&cluster.members[behind].log()) {
        ensure!(round < MAX_ROUNDS, "the member received no snapshot");
        cluster.members[behind].pause()?;
        cluster.members[(behind + 1) % 3].retry_until_ok(async || writer.get("w").await).await?;
        expected.extend(put_some(&writer).await?);
        ledger.wait_progress(MISSED_PUTS << round).await?;
        expected.extend(put_some(&writer).await?);
        cluster.members[behind].resume()?;
        watcher.wait("the missed events", |log| log.events(0) >= expected.len()).await?;
        round += 1;
    }
    expected.extend(put_some(&writer).await?);
    watcher.wait("the later events", |log| log.events(0) >= expected.len()).await?;
    ledger.stop_and_audit(&writer).await?;

    let received =
        watcher.log(|log| log.updates.values().flatten().filter_map(revision).collect::<Vec<_>>());
    ensure!(received == expected, "received {received:?}, expected {expected:?}");
    ctx.note(format!("snapshot received in round {round}"));
    Ok(Verdict::Passed)
}

async fn put_some(client: &Client) -> Result<Vec<i64>> {
    let mut revisions = Vec::new();
    for _ in 0..WATCHED_PUTS {
        let response = client.put("w", "v").await?;
        revisions.push(response.header.unwrap_or_default().revision);
    }
    Ok(revisions)
}

fn revision(update: &WatchUpdate) -> Option<i64> {
    match update {
        WatchUpdate::Event { event, .. } => event.kv.as_ref().map(|kv| kv.mod_revision),
        _ => None,
    }
}

const ROUNDS: u64 = 5;
const DEAD_REVISIONS: usize = 400;

/// etcd derived its revision from the highest stored one. A crash after a compaction had removed
/// the last revisions, but before it was recorded, made the revision go back.
pub async fn revision_survives_crash_after_compaction_17780(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    for round in 0..ROUNDS * ctx.scale {
        let client = cluster.client(0);
        for _ in 0..DEAD_REVISIONS {
            client.put("k", "v").await?;
        }
        let deleted = client.delete("k", "").await?;
        let revision = deleted.header.unwrap_or_default().revision;
        let request = pb::CompactionRequest { revision, physical: round % 2 == 0 };
        client.kv.clone().compact(request).await?;
        cluster.members[0].kill();
        cluster.members[0].start().await?;
        let client = cluster.client(0);
        let read = cluster.members[0].retry_until_ok(async || client.get("k").await).await?;
        let now = read.header.unwrap_or_default().revision;
        ensure!(now == revision, "{now} after the crash, {revision} before");
        let put = client.put("k", "v").await?.header.unwrap_or_default().revision;
        ensure!(put == revision + 1, "{put} comes after {revision}");
    }
    Ok(Verdict::Passed)
}

/// In etcd, a transaction that read a compacted revision had its writes applied on those members
/// that compacted later.
pub async fn txn_with_compacted_read_writes_nothing_18667(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let first = client.put("a", "1").await?.header.unwrap_or_default().revision;
    client.put("a", "2").await?;
    let last = client.put("a", "3").await?.header.unwrap_or_default().revision;
    let request = pb::CompactionRequest { revision: last, physical: false };
    client.kv.clone().compact(request).await?;

    let put = pb::PutRequest { key: "b".into(), value: "v".into(), ..Default::default() };
    let range = pb::RangeRequest { key: "a".into(), revision: first, ..Default::default() };
    let success = vec![
        pb::RequestOp { request: Some(Request::RequestPut(put)) },
        pb::RequestOp { request: Some(Request::RequestRange(range)) },
    ];
    let inner = pb::TxnRequest { success: success.clone(), ..Default::default() };
    let nested = vec![pb::RequestOp { request: Some(Request::RequestTxn(inner)) }];
    for success in [success, nested] {
        let transaction = pb::TxnRequest { success, ..Default::default() };
        let rejected =
            client.kv.clone().txn(transaction).await.err().context("the transaction succeeded")?;
        ensure!(rejected.code() == Code::OutOfRange, "{rejected}");
        let read = client.get("b").await?;
        ensure!(read.count == 0, "the transaction's put was applied");
        ensure!(read.header.unwrap_or_default().revision == last, "the revision advanced");
    }
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
