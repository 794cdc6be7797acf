//! Measures how long writes pause in a rolling take-over of three members. It asserts no duration,
//! and runs only if `PAUSE` is set.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use rand::Rng;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, within};
use tests::cluster::POLL_INTERVAL;
use tests::etcd::Release;
use tokio::task::JoinSet;

use super::{PAUSE, TOOK_OVER, etcd, is_forwarded, put, replace, replace_and_forward};

const PUTS_PER_TXN: usize = 100;
const WRITERS: usize = 4;
/// How long the client waits for one put during the pause.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

pub async fn pause_with_100_000_keys(ctx: TestContext) -> Result<Verdict> {
    measure(&ctx, 100_000, 256).await
}

pub async fn pause_with_a_gigabyte(ctx: TestContext) -> Result<Verdict> {
    measure(&ctx, 250_000, 3_900).await
}

async fn measure(ctx: &TestContext, keys: usize, value_bytes: usize) -> Result<Verdict> {
    let parent = std::env::var_os(PAUSE).with_context(|| format!("{PAUSE} is not set"))?;
    let directory = tempfile::tempdir_in(parent)?;
    // etcd's default timing.
    let spec = etcd(Release::V3_7, 3, directory.path())?.flag("heartbeat-interval", 100);
    let mut cluster = spec.flag("election-timeout", 1_000).start().await?;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(fill(cluster.client(0), writer, keys / WRITERS, value_bytes));
    }
    writers.join_all().await.into_iter().collect::<Result<()>>()?;
    for member in &mut cluster.members {
        is_forwarded(member).await?;
    }
    let in_use = cluster.client(0).status().await?.db_size_in_use;
    replace_and_forward(&mut cluster.members[0]).await?;
    put(&cluster.members[0], "probe", "").await?;

    let started = Instant::now();
    cluster.members[2].kill();
    replace(&mut cluster.members[1])?;
    let clients = [cluster.client(0), cluster.client(1)];
    for client in clients.iter().cycle() {
        if within(ATTEMPT_TIMEOUT, client.put("probe", "")).await.is_ok() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let pause = started.elapsed();
    cluster.members[1].wait_logged(TOOK_OVER).await?;
    let count = clients[1].range(pb::RangeRequest { count_only: true, ..prefix("key/") }).await?;
    ensure!(count.count == keys as i64, "{} of {keys} keys", count.count);
    let megabytes = in_use / 1_000_000;
    ctx.note(format!("{keys} keys, {megabytes} MB in use: writes paused for {pause:.1?}"));
    Ok(Verdict::Passed)
}

async fn fill(client: Client, writer: usize, keys: usize, value_bytes: usize) -> Result<()> {
    for first in (0..keys).step_by(PUTS_PER_TXN) {
        let mut values = vec![0; PUTS_PER_TXN * value_bytes];
        rand::rng().fill_bytes(&mut values);
        let values = Bytes::from(values);
        let put = |number: usize| {
            let key = format!("key/{writer}/{:07}", first + number).into();
            let value = values.slice(number * value_bytes..(number + 1) * value_bytes);
            let put = pb::PutRequest { key, value, ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        };
        let success = (0..PUTS_PER_TXN).map(put).collect();
        client.txn_of(success).await?;
    }
    Ok(())
}
