//! Runs random writes and watches against Instar and etcd, and compares the streams event by event,
//! including headers.
//!
//! A model predicts the events of each write, which shows when a stream is complete. Only then are
//! the two sides compared and the next step taken.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_create_request::FilterType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::needs_etcd;
use tests::watching::{Log, WatchStream, WatchUpdate};
use tokio::task::JoinSet;

/// The number of watch operations (create, cancel, progress request) in CI.
const OPERATIONS: u64 = 5_000;
/// The number of server pairs compared in parallel. The first pair uses the case's seed.
const PARALLEL_RUNS: u64 = 5;
/// The number of concurrent streams.
const STREAMS: usize = 4;
/// A watcher is cancelled when a stream has more than this many.
const WATCHERS: usize = 12;
const KEYS: u32 = 12;
/// The retry interval of progress requests, for etcd and the server under test. A request is
/// silently dropped while a watcher is catching up. etcd syncs such watchers ten times per second;
/// Instar needs the time of one query.
const RETRY_INTERVALS: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(1)];

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// One of the two servers.
struct Side {
    _cluster: Cluster,
    client: Client,
    streams: Vec<WatchStream>,
}

/// The model of a watcher.
struct Watcher {
    key: Bytes,
    range_end: Bytes,
    no_put: bool,
    no_delete: bool,
    /// The start revision in the request.
    start_revision: i64,
    /// The first revision that the watcher should receive.
    from: i64,
    /// Whether the start revision was already compacted.
    is_compacted: bool,
}

impl Watcher {
    /// Whether this watcher suppresses progress responses on its stream.
    fn is_behind(&self, revision: i64) -> bool {
        self.is_compacted || self.start_revision > revision
    }

    fn wants(&self, (revision, key, is_delete): &(i64, Bytes, bool)) -> bool {
        let in_range = match self.range_end.as_ref() {
            [] => *key == self.key,
            [0] => *key >= self.key,
            end => *key >= self.key && key.as_ref() < end,
        };
        let filtered = if *is_delete { self.no_delete } else { self.no_put };
        in_range && !filtered && *revision >= self.from && !self.is_compacted
    }
}

struct Test {
    random: StdRng,
    sides: [Side; 2],
    /// Indexed by stream, then by watch ID.
    watchers: Vec<BTreeMap<i64, Watcher>>,
    /// All events so far: revision, key, and whether it is a deletion.
    events: Vec<(i64, Bytes, bool)>,
    revision: i64,
    compacted: i64,
    /// The number of events expected since the last comparison, by stream and watch ID.
    expected: Vec<BTreeMap<i64, usize>>,
    operations: u64,
}

/// Whether watcher `id` received something that satisfies `predicate`.
fn has_received(log: &Log, id: i64, predicate: impl Fn(&WatchUpdate) -> bool) -> bool {
    log.updates.get(&id).into_iter().flatten().any(predicate)
}

pub async fn random_streams_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    // Run pairs in parallel, because most of the time is spent waiting for etcd to sync lagging
    // watchers.
    let mut runs = JoinSet::new();
    for number in 0..PARALLEL_RUNS {
        let directory = ctx.directory.join(number.to_string());
        let seed = ctx.seed.wrapping_add(number);
        runs.spawn(run(TestContext { directory, seed, ..ctx.clone() }));
    }
    while let Some(ended) = runs.join_next().await {
        ended??;
    }
    Ok(Verdict::Passed)
}

async fn run(ctx: TestContext) -> Result<()> {
    std::fs::create_dir(&ctx.directory)?;
    let mut test = Test::start(&ctx).await?;
    while test.operations < OPERATIONS / PARALLEL_RUNS * ctx.scale {
        test.step().await.map_err(|error| error.context(format!("seed {}", ctx.seed)))?;
    }
    let Test { operations, revision, .. } = test;
    ctx.note(format!("{operations} operations, seed {}, revision {revision}", ctx.seed));
    Ok(())
}

impl Test {
    async fn start(ctx: &TestContext) -> Result<Self> {
        let side = async |program, name: &str| -> Result<Side> {
            let cluster = ClusterSpec::new(program, 1, &ctx.directory.join(name)).start().await?;
            let client = cluster.client(0);
            Ok(Side { _cluster: cluster, client, streams: Vec::new() })
        };
        let sides = [side(Program::Etcd, "etcd").await?, side(ctx.subject, "subject").await?];
        let mut test = Test {
            random: StdRng::seed_from_u64(ctx.seed),
            sides,
            watchers: (0..STREAMS).map(|_| BTreeMap::new()).collect(),
            events: Vec::new(),
            revision: 1,
            compacted: 0,
            expected: vec![BTreeMap::new(); STREAMS],
            operations: 0,
        };
        for at in 0..STREAMS {
            test.open(at).await?;
        }
        Ok(test)
    }

    async fn step(&mut self) -> Result<()> {
        let at = self.random.random_range(0..STREAMS);
        match self.random.random_range(0..100) {
            0..40 => self.write().await?,
            40..66 => self.create(at).await?,
            66..80 => self.cancel(at).await?,
            80..97 => self.progress(at).await?,
            97..99 => self.compact().await?,
            _ => self.open(at).await?,
        }
        if self.watchers[at].len() > WATCHERS {
            self.cancel(at).await?;
        }
        Ok(())
    }

    /// Replaces a stream with a new one.
    async fn open(&mut self, at: usize) -> Result<()> {
        self.compare_streams().await?;
        let request = pb::WatchCreateRequest { key: "k0".into(), ..Default::default() };
        for side in &mut self.sides {
            let stream = WatchStream::open(&side.client, request.clone()).await?;
            stream.wait("the first watcher", |log| log.created.len() == 1).await?;
            if at < side.streams.len() {
                side.streams[at] = stream
            } else {
                side.streams.push(stream)
            }
        }
        let watcher = Watcher {
            key: request.key,
            range_end: Bytes::new(),
            no_put: false,
            no_delete: false,
            start_revision: 0,
            from: self.revision + 1,
            is_compacted: false,
        };
        self.watchers[at] = BTreeMap::from([(0, watcher)]);
        self.expected[at].clear();
        self.compare_streams().await
    }

    fn key(&mut self) -> Bytes {
        format!("k{}", self.random.random_range(0..KEYS)).into()
    }

    fn operations(&mut self) -> Vec<pb::RequestOp> {
        let mut keys: Vec<Bytes> =
            (0..self.random.random_range(1..4)).map(|_| self.key()).collect();
        keys.sort();
        keys.dedup();
        let random = &mut self.random;
        let operation = |key| {
            let request = match random.random_range(0..3) {
                0 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key,
                    prev_kv: true,
                    ..Default::default()
                }),
                _ => {
                    let value = format!("{}", random.random::<u32>()).into();
                    Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })
                }
            };
            pb::RequestOp { request: Some(request) }
        };
        keys.into_iter().map(operation).collect()
    }

    /// Sends one to four transactions without waiting for their events in between.
    async fn write(&mut self) -> Result<()> {
        for _ in 0..self.random.random_range(1..5) {
            let operations = self.operations();
            let txn = pb::TxnRequest { success: operations.clone(), ..Default::default() };
            let mut results = Vec::new();
            for side in &self.sides {
                let mut result = side.client.txn(txn.clone()).await?;
                let revision = result.header.unwrap_or_default().revision;
                result.header = Some(pb::ResponseHeader { revision, ..Default::default() });
                results.push(result);
            }
            ensure!(results[0] == results[1], "responses differ: {results:?}");
            self.predict_events(&operations, &results[0]);
        }
        match self.random.random_range(0..4) {
            0 => Ok(()),
            _ => self.compare_streams().await,
        }
    }

    fn predict_events(&mut self, operations: &[pb::RequestOp], result: &pb::TxnResponse) {
        let revision = result.header.unwrap_or_default().revision;
        for (operation, response) in operations.iter().zip(&result.responses) {
            let event = match (&operation.request, &response.response) {
                (Some(Request::RequestPut(put)), _) => (revision, put.key.clone(), false),
                (
                    Some(Request::RequestDeleteRange(delete)),
                    Some(pb::response_op::Response::ResponseDeleteRange(deleted)),
                ) if deleted.deleted > 0 => (revision, delete.key.clone(), true),
                _ => continue,
            };
            for (watchers, expected) in self.watchers.iter().zip(&mut self.expected) {
                for (id, _) in watchers.iter().filter(|(_, watcher)| watcher.wants(&event)) {
                    *expected.entry(*id).or_default() += 1;
                }
            }
            self.events.push(event);
        }
        self.revision = revision;
    }

    async fn create(&mut self, at: usize) -> Result<()> {
        self.compare_streams().await?;
        self.operations += 1;
        let request = self.request();
        let is_past = (1..=self.revision).contains(&request.start_revision);
        if is_past {
            self.cancel_behind(at).await?;
        }
        let mut results = Vec::new();
        for side in &self.sides {
            let stream = &side.streams[at];
            let before = stream.log(|log| log.created.len());
            stream.create(request.clone()).await?;
            stream.wait("a creation", |log| log.created.len() > before).await?;
            results.push(stream.log(|log| log.created[before]));
        }
        ensure!(results[0] == results[1], "different responses to {request:?}: {results:?}");
        if let (id, false) = results[0] {
            let watcher = self.watcher(request);
            let past = self.events.iter().filter(|event| watcher.wants(event)).count();
            self.expected[at].insert(id, past);
            if watcher.is_compacted {
                let predicate =
                    |update: &WatchUpdate| matches!(update, WatchUpdate::Compacted { .. });
                for side in &self.sides {
                    let stream = &side.streams[at];
                    stream
                        .wait("the compaction response", |log| has_received(log, id, predicate))
                        .await?;
                }
            }
            let is_caught_up = is_past && !watcher.is_compacted;
            self.watchers[at].insert(id, watcher);
            if is_caught_up {
                // If no event matches, only a progress response shows that etcd has synced the
                // watcher. Until then its headers would differ.
                return self.progress(at).await;
            }
        }
        self.compare_streams().await
    }

    /// Cancels the watchers that suppress progress responses on the stream.
    async fn cancel_behind(&mut self, at: usize) -> Result<()> {
        let watchers = self.watchers[at].iter();
        let behind = watchers.filter(|(_, watcher)| watcher.is_behind(self.revision));
        let ids: Vec<i64> = behind.map(|(id, _)| *id).collect();
        for id in ids {
            self.cancel_watcher(at, id).await?;
        }
        Ok(())
    }

    fn watcher(&self, request: pb::WatchCreateRequest) -> Watcher {
        let from = match request.start_revision {
            0 => self.revision + 1,
            start => start,
        };
        let has = |filter: FilterType| request.filters.contains(&filter.into());
        Watcher {
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
            key: if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key },
            range_end: request.range_end,
            start_revision: request.start_revision,
            from,
            is_compacted: from < self.compacted,
        }
    }

    fn request(&mut self) -> pb::WatchCreateRequest {
        let key = self.key();
        let random = &mut self.random;
        let range_end = match random.random_range(0..10) {
            0..5 => Bytes::new(),
            5 => Bytes::from_static(b"\0"),
            6 => key.clone(),
            7 => Bytes::from_static(b"a"),
            _ => Bytes::from(format!("k{}", random.random_range(0..KEYS))),
        };
        let start_revision = match random.random_range(0..20) {
            0..8 => 0,
            8..15 => random.random_range(self.compacted.max(1)..=self.revision),
            15 => random.random_range(1..=self.compacted.max(1)),
            16..19 => self.revision + random.random_range(1..6),
            _ => -1,
        };
        let mut filters = Vec::new();
        for filter in [FilterType::Noput, FilterType::Nodelete] {
            if random.random_range(0..8) == 0 {
                filters.push(filter.into());
            }
        }
        pb::WatchCreateRequest {
            key: if random.random_range(0..20) == 0 { Bytes::new() } else { key },
            range_end,
            start_revision,
            prev_kv: random.random(),
            progress_notify: random.random(),
            fragment: random.random(),
            watch_id: if random.random_range(0..4) == 0 { random.random_range(-2..16) } else { 0 },
            filters,
        }
    }

    /// Cancels a random watcher, or an unknown ID.
    async fn cancel(&mut self, at: usize) -> Result<()> {
        self.operations += 1;
        let ids: Vec<i64> = self.watchers[at].keys().copied().collect();
        let id = match ids.get(self.random.random_range(0..ids.len() + 1)) {
            Some(id) => *id,
            None => self.random.random_range(1000..1010),
        };
        self.cancel_watcher(at, id).await
    }

    async fn cancel_watcher(&mut self, at: usize, id: i64) -> Result<()> {
        self.compare_streams().await?;
        let exists = self.watchers[at].remove(&id).is_some();
        self.expected[at].remove(&id);
        let predicate = |update: &WatchUpdate| matches!(update, WatchUpdate::Canceled { .. });
        for side in &self.sides {
            let stream = &side.streams[at];
            stream.cancel(id).await?;
            if exists {
                stream.wait("a cancellation", |log| has_received(log, id, predicate)).await?;
            }
        }
        self.compare_streams().await
    }

    async fn progress(&mut self, at: usize) -> Result<()> {
        self.compare_streams().await?;
        self.operations += 1;
        let mut watchers = self.watchers[at].values();
        if self.watchers[at].is_empty() || watchers.any(|it| it.is_behind(self.revision)) {
            return self.no_progress(at).await;
        }
        for (number, side) in self.sides.iter().enumerate() {
            let stream = &side.streams[at];
            let before = stream.log(|log| log.progress.len());
            let has_progress = |log: &Log| log.progress.len() > before;
            stream.request_progress().await?;
            let deadline = Instant::now() + PROGRESS_TIMEOUT;
            while !stream.log(|log| has_progress(log)) {
                ensure!(Instant::now() < deadline, "no progress response from side {number}");
                let progress = stream.wait("progress", has_progress);
                match tokio::time::timeout(RETRY_INTERVALS[number], progress).await {
                    Ok(result) => result?,
                    Err(_) => stream.request_progress().await?,
                }
            }
            let reported = stream.log(|log| log.progress[before]);
            ensure!(reported == self.revision, "progress is {reported}, not {}", self.revision);
        }
        Ok(())
    }

    /// Sends a progress request that must get no response. The response to a later request shows
    /// that it was processed.
    async fn no_progress(&mut self, at: usize) -> Result<()> {
        let stream = &self.sides[1].streams[at];
        let before = stream.log(|log| log.progress.len());
        for side in &self.sides {
            side.streams[at].request_progress().await?;
        }
        let id = self.watchers[at].keys().next().copied().unwrap_or(1);
        self.cancel_watcher(at, id).await?;
        let after = self.sides[1].streams[at].log(|log| log.progress.len());
        ensure!(before == after, "progress was reported although a watcher is not synced");
        Ok(())
    }

    /// Compacts, after making sure that etcd has synced all watchers: it would cancel those that
    /// lag.
    async fn compact(&mut self) -> Result<()> {
        if self.compacted >= self.revision {
            return Ok(());
        }
        for at in 0..STREAMS {
            self.cancel_behind(at).await?;
            if !self.watchers[at].is_empty() {
                self.progress(at).await?;
            }
        }
        let revision = self.random.random_range(self.compacted + 1..=self.revision);
        for side in &self.sides {
            side.client.compact(revision).await?;
        }
        self.compacted = revision;
        Ok(())
    }

    /// Waits until both sides have delivered all expected events, and compares them.
    async fn compare_streams(&mut self) -> Result<()> {
        for at in 0..self.sides[0].streams.len() {
            let expected = std::mem::take(&mut self.expected[at]);
            let mut logs = Vec::new();
            for side in &self.sides {
                let is_complete =
                    |log: &Log| expected.iter().all(|(id, count)| log.events(*id) >= *count);
                side.streams[at].wait(&format!("all of {expected:?}"), is_complete).await?;
                let updates = side.streams[at].log(|log| std::mem::take(&mut log.updates));
                let updates = updates.into_iter().filter(|(_, updates)| !updates.is_empty());
                logs.push(updates.collect::<BTreeMap<_, _>>());
            }
            let [etcd, subject] = &logs[..] else { unreachable!("two sides") };
            ensure!(
                etcd == subject,
                "stream {at} differs\n  etcd: {etcd:#?}\n  here: {subject:#?}"
            );
            for (id, count) in expected {
                let updates = etcd.get(&id).into_iter().flatten();
                let events =
                    updates.filter(|update| matches!(update, WatchUpdate::Event { .. })).count();
                ensure!(events == count, "watcher {id} received {events} events, expected {count}");
            }
        }
        Ok(())
    }
}
