//! Bursts of concurrent writes, some of them large, which fill batches and queues. Checks that each
//! acknowledged write exists afterwards, and that none was applied twice.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use proto::etcdserverpb as pb;
use rand::RngExt;
use tests::client::{prefix, within};

use super::{Actor, REQUEST_TIMEOUT};
use crate::plan::one_of;
use crate::world::world;

const PREFIX: &str = "burst/";

pub async fn run(mut actor: Actor) -> Result<()> {
    let (mut acknowledged, mut sent) = (BTreeSet::new(), 0);
    while actor.continues_after(Duration::from_secs(3)).await {
        let (count, bytes) = one_of(&mut actor.random, &[(40, 10), (10, 3_000), (2, 40_000)]);
        let puts = (sent..sent + count).map(|number| {
            let (client, key) = (actor.any_client(), format!("{PREFIX}{number}"));
            let value = "x".repeat(actor.random.random_range(0..bytes));
            async move { within(REQUEST_TIMEOUT, client.put(&key, &value)).await.ok().map(|_| key) }
        });
        acknowledged.extend(join_all(puts).await.into_iter().flatten());
        sent += count;
    }
    world().count("work: writes in bursts", acknowledged.len() as u64);
    let request = pb::RangeRequest { keys_only: true, ..prefix(PREFIX) };
    let list = async |client: tests::client::Client| client.range(request.clone()).await;
    for stored in actor.retry("list keys", list).await?.kvs {
        let key = String::from_utf8_lossy(&stored.key);
        ensure!(stored.version == 1, "one put of {key} was applied {} times", stored.version);
        acknowledged.remove(&*key);
    }
    ensure!(acknowledged.is_empty(), "acknowledged writes are lost: {acknowledged:?}");
    Ok(())
}
