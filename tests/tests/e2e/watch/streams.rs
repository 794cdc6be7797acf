//! Tests of watch response framing, and of the cost of many streams and watchers.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec};
use tests::needs_etcd;
use tests::watching::WatchStream;
use tonic::codegen::tokio_stream;

use crate::api_compat::start_pair;
use crate::metrics::metric;

fn resident_mib(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.members[0].resident_bytes()? >> 20)
}

fn watch_request(key: String) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..Default::default() }
}

/// Strips the header fields that differ between clusters.
fn normalize(response: &pb::WatchResponse) -> pb::WatchResponse {
    let header = response
        .header
        .map(|header| pb::ResponseHeader { revision: header.revision, ..Default::default() });
    pb::WatchResponse { header, ..response.clone() }
}

/// Fragments, an empty request and a half-closed stream produce the same responses as in etcd.
pub async fn fragments_and_half_close_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let run = async |it: &Cluster| anyhow::Ok((fragments(it).await?, half_closed(it).await?));
    let [etcd, subject] = start_pair(&ctx, 1, &[]).await?;
    let (etcd, subject) = tokio::try_join!(run(&etcd), run(&subject))?;
    let sizes = |responses: &[pb::WatchResponse]| -> Vec<(usize, bool)> {
        responses.iter().map(|it| (it.events.len(), it.fragment)).collect()
    };
    ensure!(etcd.0 == subject.0, "fragments: {:?}, {:?}", sizes(&etcd.0), sizes(&subject.0));
    ensure!(etcd.0.iter().any(|response| response.fragment), "no response was fragmented");
    ensure!(etcd.1 == subject.1, "a half-closed stream: {:?}, {:?}", etcd.1, subject.1);
    Ok(Verdict::Passed)
}

const LARGE_KEYS: usize = 6;
const LARGE_VALUE_BYTES: usize = 700 << 10;

/// Deletes large values in one revision. With `prev_kv`, the events exceed the response size limit.
async fn fragments(cluster: &Cluster) -> Result<Vec<pb::WatchResponse>> {
    let client = cluster.client(0);
    let range = prefix("large/");
    let mut responses = Vec::new();
    for fragment in [true, false] {
        for key in 0..LARGE_KEYS {
            client.put(&format!("large/{key}"), &"v".repeat(LARGE_VALUE_BYTES)).await?;
        }
        let request = pb::WatchCreateRequest {
            key: range.key.clone(),
            range_end: range.range_end.clone(),
            prev_kv: true,
            fragment,
            ..Default::default()
        };
        let stream = WatchStream::open_with(&cluster.client(0), request, true, false).await?;
        client.delete_range(range.clone()).await?;
        stream.wait("all deletions", |log| log.events(0) == LARGE_KEYS).await?;
        responses.extend(stream.log(|log| log.responses.iter().map(normalize).collect::<Vec<_>>()));
    }
    Ok(responses)
}

/// A client that has half-closed its stream still receives events. An empty request is ignored.
async fn half_closed(cluster: &Cluster) -> Result<Vec<pb::WatchResponse>> {
    let requests = [None, Some(RequestUnion::CreateRequest(watch_request("half".into())))];
    let requests = requests.map(|request_union| pb::WatchRequest { request_union });
    let mut client = cluster.client(0).watch;
    let mut stream = client.watch(tokio_stream::iter(requests)).await?.into_inner();
    let mut responses = Vec::new();
    for round in 0..3 {
        let next = tokio::time::timeout(Duration::from_secs(20), stream.message()).await??;
        responses.push(normalize(&next.context("the stream has ended")?));
        cluster.client(0).put("half", &format!("{round}")).await?;
    }
    Ok(responses)
}

const STREAMS: usize = 10_000;
const CONNECTIONS: usize = 10;
/// The memory limit for all streams, in MiB above an idle member.
const STREAMS_MIB: u64 = 400;

/// Each stream watches its own key. A put reaches only the stream that watches that key.
pub async fn ten_thousand_streams_use_bounded_memory(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let idle_mib = resident_mib(&cluster)?;
    let mut streams = Vec::new();
    let clients: Vec<_> = (0..CONNECTIONS).map(|_| cluster.client(0)).collect();
    for number in 0..STREAMS {
        let client = &clients[number % CONNECTIONS];
        streams.push(WatchStream::open(client, watch_request(format!("key/{number}"))).await?);
    }
    let used_mib = resident_mib(&cluster)?.saturating_sub(idle_mib);
    ctx.note(format!("{STREAMS} streams take {used_mib} MiB"));
    ensure!(used_mib < STREAMS_MIB, "{used_mib} MiB");
    for number in (0..STREAMS).step_by(STREAMS / 100) {
        cluster.client(0).put(&format!("key/{number}"), "v").await?;
        streams[number].wait("its put", |log| log.events(0) == 1).await?;
    }
    let received: usize = streams.iter().map(|stream| stream.log(|log| log.events(0))).sum();
    ensure!(received == 100, "{received} events");
    Ok(Verdict::Passed)
}

/// The watcher limit of one stream when there are no other streams.
const WATCHERS: usize = 1_000_000;
/// The memory limit per watcher.
const WATCHER_BYTES: u64 = 2_048;
const PUTS: usize = 1_000;
/// The allowed slowdown of a put with this many watchers. Scanning all of them would cost a factor
/// of ten or more.
const PUT_FACTOR: u32 = 5;

/// A create request for one key, or for a range that holds only that key.
fn create(number: usize) -> pb::WatchRequest {
    let mut request = watch_request(format!("key/{number}"));
    if number.is_multiple_of(2) {
        request.range_end = format!("key/{number}/").into();
    }
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

/// The median latency of puts, each to the key of a different watcher.
async fn put_time(client: &Client) -> Result<Duration> {
    let mut times = Vec::with_capacity(PUTS);
    for number in (0..WATCHERS).step_by(WATCHERS / PUTS - 1).take(PUTS) {
        let started = Instant::now();
        client.put(&format!("key/{number}"), "v").await?;
        times.push(started.elapsed());
    }
    times.sort_unstable();
    Ok(times[PUTS / 2])
}

/// One stream creates a million watchers, and the next is rejected. Memory per watcher is bounded,
/// a put does not scan all watchers, and other clients can still watch.
pub async fn watchers_per_stream_are_limited(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let unwatched = put_time(&client).await?;
    let idle_mib = resident_mib(&cluster)?;
    let started = Instant::now();
    let requests = tokio_stream::iter((0..=WATCHERS).map(create));
    let requests = tokio_stream::StreamExt::chain(requests, tokio_stream::pending());
    let mut stream = cluster.client(0).watch.watch(requests).await?.into_inner();
    let mut rejected = 0;
    for _ in 0..=WATCHERS {
        let response = stream.message().await?.context("the stream has ended")?;
        ensure!(response.created, "{response:?}");
        rejected += usize::from(response.canceled);
    }
    let took = started.elapsed();
    let used_mib = resident_mib(&cluster)?.saturating_sub(idle_mib);
    let watched = put_time(&client).await?;
    ctx.note(format!(
        "{WATCHERS} watchers take {took:.1?} and {used_mib} MiB; a put takes {watched:.0?}, without them {unwatched:.0?}"
    ));
    ensure!(rejected == usize::from(ctx.is_instar()), "{rejected} watchers were rejected");
    ensure!(used_mib << 20 < WATCHERS as u64 * WATCHER_BYTES, "{used_mib} MiB");
    ensure!(watched < unwatched * PUT_FACTOR, "a put takes {watched:?}, not {unwatched:?}");
    let mut received = 0;
    while received < PUTS {
        received += stream.message().await?.context("the stream has ended")?.events.len();
    }
    check_others_can_watch(&cluster).await?;
    Ok(Verdict::Passed)
}

/// Checks that other clients can still watch, on every worker thread.
async fn check_others_can_watch(cluster: &Cluster) -> Result<()> {
    for number in 0..std::thread::available_parallelism()?.get() {
        let key = format!("other/{number}");
        let other = WatchStream::open(&cluster.client(0), watch_request(key.clone())).await?;
        cluster.client(0).put(&key, "v").await?;
        other.wait("the event of another client", |log| log.events(0) == 1).await?;
    }
    Ok(())
}

/// Keys close to the request size limit. Together they exceed a member's budget for watched keys.
const LONG_KEYS: usize = 300;
const LONG_KEY_BYTES: usize = 1 << 20;

/// A stream that watches very long keys is eventually denied more.
pub async fn key_bytes_per_stream_are_limited(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let stream = WatchStream::open(&cluster.client(0), watch_request("key".into())).await?;
    for number in 0..LONG_KEYS {
        stream.create(watch_request(format!("{number}/{}", "k".repeat(LONG_KEY_BYTES)))).await?;
    }
    stream.wait("the create responses", |log| log.created.len() == 1 + LONG_KEYS).await?;
    let rejected = stream.log(|log| log.created.iter().filter(|(_, rejected)| *rejected).count());
    ensure!(!ctx.is_instar() || rejected > 0, "watched keys are not limited per stream");
    check_others_can_watch(&cluster).await?;
    Ok(Verdict::Passed)
}

/// Puts per round. The first round fills the storage caches.
const SLOW_PUTS: usize = 3_000;
const SLOW_VALUE_BYTES: usize = 32 << 10;
const SLOW_STREAMS: usize = 10;
/// The limit on pending events per stalled stream: its buffer, plus one or two responses.
const SLOW_EVENTS: usize = 40;

/// Clients that stop reading do not hold up others, use little memory, and receive all events when
/// they resume.
pub async fn stalled_readers_use_bounded_memory(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let address = &cluster.members[0].address;
    let quick = WatchStream::open(&cluster.client(0), watch_request("k".into())).await?;
    let writer = cluster.client(0);
    let value = "v".repeat(SLOW_VALUE_BYTES);
    let round = async || {
        for _ in 0..SLOW_PUTS {
            writer.put("k", &value).await?;
        }
        quick.wait("all puts", |log| log.events(0) == SLOW_PUTS).await?;
        quick.log(|log| log.updates.values_mut().for_each(Vec::clear));
        resident_mib(&cluster)
    };
    let before_mib = round().await?;
    let mut slow = Vec::new();
    for _ in 0..SLOW_STREAMS {
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(watch_request("k".into()))),
        };
        let open =
            tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
        let mut client = cluster.client(0).watch.max_decoding_message_size(usize::MAX);
        slow.push(client.watch(open).await?.into_inner());
    }
    let used_mib = round().await?.saturating_sub(before_mib);
    let pending = metric(address, "etcd_debugging_mvcc_pending_events_total").await?;
    let mib = (SLOW_PUTS * SLOW_VALUE_BYTES) >> 20;
    ctx.note(format!(
        "{SLOW_STREAMS} streams with {mib} MiB of events each: {pending} pending; memory grew by \
         {used_mib} MiB"
    ));
    let most = (SLOW_STREAMS * SLOW_EVENTS) as f64;
    ensure!(!ctx.is_instar() || pending < most, "{pending} events are pending");
    ensure!(used_mib < mib as u64, "memory grew by {used_mib} MiB");
    let (mut received, mut last) = (0, 0);
    while received < SLOW_PUTS {
        let response = tokio::time::timeout(Duration::from_secs(30), slow[0].message()).await??;
        for event in response.context("the stream has ended")?.events {
            let revision = event.kv.unwrap_or_default().mod_revision;
            ensure!(last == 0 || revision == last + 1, "{revision} after {last}");
            last = revision;
            received += 1;
        }
    }
    Ok(Verdict::Passed)
}
