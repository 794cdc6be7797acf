//! Writes that delete or read many keys.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::ClusterSpec;
use tests::watching::WatchStream;

const DIRECTORY: &str = "/large/";

/// Puts keys with names of `key_bytes`. Returns the last revision.
async fn fill(
    client: &Client,
    keys: usize,
    (key_bytes, value_bytes): (usize, usize),
    lease: i64,
) -> Result<i64> {
    let put = |number| {
        let key =
            format!("{DIRECTORY}{number:0width$}", width = key_bytes - DIRECTORY.len()).into();
        let value = vec![b'v'; value_bytes].into();
        let put = pb::PutRequest { key, value, lease, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let mut revision = 0;
    for first in (0..keys).step_by(128) {
        let response = client.txn_of((first..keys.min(first + 128)).map(put).collect()).await?;
        revision = response.header.unwrap_or_default().revision;
    }
    Ok(revision)
}

pub async fn reads_of_a_write_are_completed_by_one_member(ctx: TestContext) -> Result<Verdict> {
    const KEYS: usize = 2_000;
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let follower = cluster.client((cluster.leader().await? + 1) % 3);
    fill(&follower, KEYS, (20, 2_000), 0).await?;
    let read = pb::RequestOp { request: Some(Request::RequestRange(prefix(DIRECTORY))) };
    let operations = vec![put_op("/large/before", "v"), read, put_op("/large/later", "v")];
    let responses = follower.txn_of(operations).await?.responses;
    let Some(Response::ResponseRange(read)) = responses.get(1).and_then(|it| it.response.as_ref())
    else {
        anyhow::bail!("the second of {} responses is no range", responses.len());
    };
    let all = follower.range(prefix(DIRECTORY)).await?.kvs;
    ensure!(all.len() == KEYS + 2 && read.count == KEYS as i64 + 1, "it counted {}", read.count);
    ensure!(read.kvs == all[..=KEYS], "the read must see the earlier put, and not the later one");

    let pb::RangeRequest { key, range_end, .. } = prefix(DIRECTORY);
    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: true };
    let deleted = follower.kv.clone().delete_range(delete).await?.into_inner();
    ensure!(deleted.deleted == all.len() as i64 && deleted.prev_kvs == all, "other values");
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Each delete writes more than the 256 MiB that limit other entries.
pub async fn large_lease_and_range_are_deleted_in_one_revision(
    ctx: TestContext,
) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for (keys, lease) in [(100_000, 1), (150_000, 0)] {
        if lease != 0 {
            client.grant(lease, 3_600).await?;
        }
        let start_revision = fill(&client, keys, (600, 8), lease).await? + 1;
        let pb::RangeRequest { key, range_end, .. } = prefix(DIRECTORY);
        let watch = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            fragment: true,
            ..Default::default()
        };
        let live = WatchStream::open(&client, watch.clone()).await?;
        let deleted = match lease {
            0 => client.delete(DIRECTORY, "/large0").await.map(drop),
            _ => client.revoke(lease).await.map(drop),
        };
        // On a busy host the request may time out, and still takes effect.
        if let Err(status) = deleted {
            ensure!(status.message().contains("timed out"), "{status}");
        }
        expect_events(&live, keys).await.context("live")?;
        drop(live);
        let late = WatchStream::open(&client, watch).await?;
        expect_events(&late, keys).await.context("catching up")?;
        let left = client.range(prefix(DIRECTORY)).await?;
        let revision = left.header.unwrap_or_default().revision;
        ensure!((left.count, revision) == (0, start_revision), "{} at {revision}", left.count);
    }
    Ok(Verdict::Passed)
}

async fn expect_events(stream: &WatchStream, keys: usize) -> Result<()> {
    // The error of `wait` would print all events.
    let has_all = stream.wait("the events", |log| log.events(0) >= keys).await.is_ok();
    let events = stream.log(|log| log.events(0));
    ensure!(has_all && events == keys, "{events} of {keys} events arrived");
    Ok(())
}
