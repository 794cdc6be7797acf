//! The state file of a running server: the space that it takes, and the index that it holds.

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};
use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use instar_storage::{OfflineState, Tables};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::log::PutTokenKey;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{ClusterSpec, Member, POLL_INTERVAL};
use tests::wait::Wait;

/// Just above a power of two.
const VALUE_BYTES: usize = 33_000;

pub fn file_bytes(member: &Member) -> Result<u64> {
    Ok(member.data_directory.join("member/state.redb").metadata()?.blocks() * 512)
}

/// Makes the large value of a key from its number.
pub type Values = fn(usize) -> String;

/// The data of the releases has these.
pub fn repeated(number: usize) -> String {
    format!("{number:010}").repeat(VALUE_BYTES / 10)
}

/// Compression saves little of these, so they show in the size of the file.
pub fn random(number: usize) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(number as u64), VALUE_BYTES)
}

/// Puts large values under a prefix, and returns their total size.
pub async fn put_large(client: &Client, under: &str, count: usize, value: Values) -> Result<u64> {
    for number in 0..count {
        client.put(&format!("{under}{number:04}"), &value(number)).await?;
    }
    Ok((count * VALUE_BYTES) as u64)
}

pub async fn must_hold(client: &Client, under: &str, count: usize, value: Values) -> Result<()> {
    for number in 0..count {
        let found = client.get(&format!("{under}{number:04}")).await?.kvs;
        ensure!(found.first().is_some_and(|kv| kv.value == value(number)), "{number} is wrong");
    }
    Ok(())
}

/// Keeps writing until the state file has shrunk to `most_bytes`. No write may fail or be lost.
pub async fn write_until_shrunk(member: &Member, most_bytes: u64) -> Result<()> {
    let client = member.client();
    let wait = Wait::new("the state file shrinks").every(POLL_INTERVAL);
    let mut written = 0;
    while file_bytes(member)? > most_bytes {
        client.put(&format!("meanwhile/{written}"), "").await?;
        written += 1;
        wait.pause(&format!("{} bytes remain", file_bytes(member)?)).await?;
    }
    let count = client.range(prefix("meanwhile/")).await?.count;
    ensure!(count == written, "{count} of {written} keys are left");
    Ok(())
}

pub async fn space_is_returned_without_a_defragment_request(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (member, client) = (&cluster.members[0], cluster.client(0));
    let kept_bytes = put_large(&client, "kept/", 100, random).await?;
    put_large(&client, "deleted/", 1_000, random).await?;
    ensure!(file_bytes(member)? > 4 * kept_bytes, "the values are not in the file");
    let deleted = client.delete_range(prefix("deleted/")).await?;
    client.compact(deleted.header.context("no header")?.revision).await?;
    write_until_shrunk(member, 2 * kept_bytes).await?;
    must_hold(&client, "kept/", 100, random).await?;
    Ok(Verdict::Passed)
}

/// History, leases and counts come from the index, and are the same after a stop and after a kill.
pub async fn restart_loads_the_saved_index(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let member = &mut cluster.members[0];
    member.client().grant(1, 600).await?;
    for round in 0..3 {
        let client = member.client();
        let mut revision = 0;
        for number in 0..60 {
            let key = format!("key/{}", number % (20 + round));
            let put = client.put_leased(&key, number % 2).await?;
            revision = put.header.context("no header")?.revision;
        }
        client.compact(revision - 40).await?;
        let read = async |client: Client| {
            let past = pb::RangeRequest { revision: revision - 30, ..prefix("key/") };
            let (past, now) = (client.range(past).await?, client.range(prefix("key/")).await?);
            anyhow::Ok((past.kvs, now.kvs, client.time_to_live(1).await?.keys))
        };
        let before = read(client).await?;
        if round == 0 {
            // A clean stop completes the first copy of the index.
            member.terminate().await?;
        } else {
            member.kill();
        }
        member.start().await?;
        ensure!(read(member.client()).await? == before, "round {round} reads other keys");
        ensure!(member.log().contains("loaded the saved key index"), "{}", member.log());
    }
    Ok(Verdict::Passed)
}

/// The key with which a stopped member signs tokens.
pub fn token_key(member: &Member) -> Result<Vec<u8>> {
    let state = OfflineState::open(&member.data_directory, &[])?;
    let mut row = Vec::new();
    state.view().get(HOST_TABLE, TOKEN_KEY_ROW, &mut |value| row = value.to_vec())?;
    let key = PutTokenKey::decode(&row[..])?.key;
    ensure!(!key.is_empty(), "the member has no token key");
    Ok(key.to_vec())
}
