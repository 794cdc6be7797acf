//! Randomised backlogs of large and small values, resumed by several watches per stream while
//! nothing is written.
//!
//! No watch covers a backlog while it is written, and no write follows it. A write or a progress
//! request would wake the server and hide a stalled watch.

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use proto::mvccpb::{Event, KeyValue};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::ClusterSpec;
use tests::watching::{Log, WatchStream, WatchUpdate};

const ROUNDS: u64 = 12;
const STREAMS: usize = 3;
/// The backlog shapes: the maximum number of values, and the size of each in bytes.
const BACKLOGS: [(usize, usize); 5] =
    [(3, 1_000_000), (8, 200_000), (60, 20_000), (600, 2_000), (1_500, 10)];

pub async fn backlogs_arrive_on_an_idle_store(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let other = pb::WatchCreateRequest { key: "other".into(), ..Default::default() };
        streams.push(WatchStream::open(&cluster.client(0), other).await?);
    }
    let mut last_id = 0;
    for round in 0..ROUNDS * ctx.scale {
        let directory = format!("{round}/");
        let backlog = write_backlog(&cluster.client(0), &directory, &mut random).await?;
        let stream = streams.choose(&mut random).context("a stream")?;
        let mut watches = Vec::new();
        for _ in 0..random.random_range(1..=3) {
            last_id += 1;
            let expected = &backlog[random.random_range(0..=backlog.len() / 2)..];
            let range = prefix(&directory);
            let request = pb::WatchCreateRequest {
                key: range.key,
                range_end: range.range_end,
                start_revision: expected[0].mod_revision,
                watch_id: last_id,
                fragment: random.random(),
                prev_kv: random.random(),
                ..Default::default()
            };
            stream.create(request).await?;
            watches.push((last_id, expected));
        }
        let requests_progress = random.random_ratio(1, 4);
        check(stream, &watches, requests_progress)
            .await
            .with_context(|| format!("round {round}"))?;
    }
    ctx.note(format!("seed {}, {last_id} watches", ctx.seed));
    Ok(Verdict::Passed)
}

/// Writes a random backlog, and returns its key-values in order.
async fn write_backlog(
    client: &Client,
    directory: &str,
    random: &mut StdRng,
) -> Result<Vec<KeyValue>> {
    let (most, bytes) = *BACKLOGS.choose(random).context("a backlog")?;
    let mut written = Vec::new();
    for number in 0..random.random_range(most / 2..=most) {
        let key = format!("{directory}{number}");
        let value = char::from(random.random_range(b'a'..=b'z')).to_string().repeat(bytes);
        let revision = client.put(&key, &value).await?.header.unwrap_or_default().revision;
        written.push(KeyValue {
            key: key.into(),
            value: value.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        });
    }
    Ok(written)
}

/// Waits until each watch has received its events, and checks them. A progress response must come
/// after all of them.
async fn check(
    stream: &WatchStream,
    watches: &[(i64, &[KeyValue])],
    requests_progress: bool,
) -> Result<()> {
    let has_all =
        |log: &Log| watches.iter().all(|(id, expected)| log.events(*id) >= expected.len());
    let mut is_early = false;
    if requests_progress {
        stream.request_progress().await?;
    }
    let waited = stream.wait("the backlog", |log| {
        is_early |= !log.progress.is_empty() && !has_all(log);
        has_all(log)
    });
    // The error of `wait` would print megabytes of values.
    if waited.await.is_err() {
        let count = |(id, expected): &(i64, &[KeyValue])| {
            format!("{} of {}", stream.log(|log| log.events(*id)), expected.len())
        };
        let counts: Vec<String> = watches.iter().map(count).collect();
        bail!("events that arrived: {counts:?}; end: {:?}", stream.log(|log| log.end.clone()));
    }
    ensure!(!is_early, "a progress response ran ahead of events");
    for (id, expected) in watches {
        // Responses keep their order, so after this one no progress response is still in flight.
        stream.cancel(*id).await?;
        let is_canceled =
            |log: &Log| matches!(log.updates[id].last(), Some(WatchUpdate::Canceled { .. }));
        stream.wait("the cancellation", is_canceled).await?;
        let updates = stream.log(|log| log.updates.remove(id)).unwrap_or_default();
        let kvs = updates.iter().filter_map(|update| match update {
            WatchUpdate::Event { event: Event { kv, .. }, .. } => kv.as_ref(),
            _ => None,
        });
        ensure!(kvs.eq(*expected), "watch {id} received different events than were written");
    }
    stream.log(|log| log.progress.clear());
    Ok(())
}
