//! The heavy loads of the `neighbours` workloads. Their sizes are fractions of `--keys`; the comments
//! give them for its default of a million.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{self as pb, request_op};
use proto::instar::v1::CallModuleRequest;
use rand::Rng;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::grpc::{self, Api, Endpoint, Rejected, framed};
use crate::message::{self, KEY_PREFIX, key};
use crate::meter::Failures;
use crate::workload::modules;

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const CALL: &str = "/instar.v1.Module/Call";

/// The default of `--max-txn-ops`.
const PUTS_PER_TXN: u64 = 128;
const LOADERS: u64 = 8;
const SMALL_VALUE_BYTES: usize = 16;
const LARGE_VALUE_BYTES: usize = 4 << 10;
/// Requests in flight of the aggressors that list and put.
const CONCURRENCY: u64 = 8;
/// The keys that one read of a burst returns.
const BURST_READ_KEYS: u64 = 10;
const HUGE_VALUE_BYTES: usize = 1 << 20;
const LEASE: i64 = 2;
const LEASED_KEY_BYTES: usize = 600;
/// How often each key is written, for the compaction and the watchers.
const VERSIONS: u64 = 100;
const WATCHERS_PER_STREAM: u64 = 100;
/// How long the members may take to apply a large write.
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);
const APPLY_POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aggressor {
    Lists,
    Burst,
    LargePuts,
    LeaseEnd,
    Delete,
    Compaction,
    Backup,
    Watchers,
    Module,
}

/// The rows that an aggressor finds.
#[derive(Clone, Copy)]
struct Data {
    keys: u64,
    versions: u64,
    value_bytes: usize,
    /// 0 for none. The keys of a lease have long names.
    lease: i64,
}

/// An aggressor whose data is in place.
pub struct Work {
    aggressor: Aggressor,
    data: Data,
    /// The requests, or streams of watchers, that one round has in flight.
    tasks: u64,
}

/// What an aggressor has done.
pub struct Rounds {
    pub count: u64,
    pub elapsed: Duration,
    pub failures: Failures,
}

impl Aggressor {
    /// Writes the aggressor's data. `scale` is the number of keys of the delete.
    pub async fn prepare(self, cluster: &Cluster, scale: u64) -> Result<Work> {
        // A transaction cannot put a key twice.
        let small = |keys: u64| Data {
            keys: keys.max(PUTS_PER_TXN),
            versions: 1,
            value_bytes: SMALL_VALUE_BYTES,
            lease: 0,
        };
        let large = |keys| Data { value_bytes: LARGE_VALUE_BYTES, ..small(keys) };
        let (data, tasks) = match self {
            // 40 MB per list.
            Self::Lists => (large(scale / 100), CONCURRENCY),
            // 3,200 reads at once.
            Self::Burst => (small(scale / 100), (scale * 32).div_ceil(10_000)),
            Self::LargePuts => (small(0), CONCURRENCY),
            Self::LeaseEnd => (Data { lease: LEASE, ..small(scale / 10) }, 1),
            Self::Delete => (small(scale), 1),
            Self::Compaction => (Data { versions: VERSIONS, ..small(scale / VERSIONS) }, 1),
            // 200 MB.
            Self::Backup => (large(scale / 20), 1),
            // 10,000 watchers of 1,000 keys.
            Self::Watchers => {
                let streams = (scale / 100).div_ceil(WATCHERS_PER_STREAM).max(1);
                (Data { versions: VERSIONS, ..small(scale / 1_000) }, streams)
            }
            Self::Module => (small(0), 1),
        };
        let api = cluster.connect().await?;
        if data.lease != 0 {
            let grant = pb::LeaseGrantRequest { id: data.lease, ttl: 3_600 };
            api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?;
        }
        let loaders: JoinSet<_> =
            (0..LOADERS).map(|loader| data.load(api.clone(), loader)).collect();
        loaders.join_all().await.into_iter().collect::<Result<()>>()?;
        if self == Self::Module {
            modules::activate(cluster, "probe", ::modules::PROBE, KEY_PREFIX).await?;
        }
        for member in cluster.members() {
            // A linearizable read waits until the member has applied the data.
            Api::connect(member).await?.revision().await?;
        }
        Ok(Work { aggressor: self, data, tasks })
    }

    /// Whether its work consumes its data.
    fn runs_once(self) -> bool {
        matches!(self, Self::LeaseEnd | Self::Delete | Self::Compaction)
    }
}

impl Data {
    fn key(self, number: u64) -> Bytes {
        let mut name = key(number % self.keys).to_vec();
        if self.lease != 0 {
            name.resize(LEASED_KEY_BYTES, b'k');
        }
        name.into()
    }

    /// Writes one loader's share of the rows.
    async fn load(self, api: Api, loader: u64) -> Result<()> {
        let rows = self.keys * self.versions;
        for first in (loader * PUTS_PER_TXN..rows).step_by((LOADERS * PUTS_PER_TXN) as usize) {
            let put = |row| {
                let put = message::put(self.key(row), random_bytes(self.value_bytes));
                message::operation(request_op::Request::RequestPut(pb::PutRequest {
                    lease: self.lease,
                    ..put
                }))
            };
            let success = (first..rows.min(first + PUTS_PER_TXN)).map(put).collect();
            api.call::<pb::TxnResponse>(
                grpc::TXN,
                &pb::TxnRequest { success, ..Default::default() },
            )
            .await?;
        }
        Ok(())
    }
}

fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

impl Work {
    /// Runs one round, and further ones until `until` if the data allows it.
    pub async fn run(self, api: Api, members: &[Endpoint], until: Instant) -> Result<Rounds> {
        let (started_at, mut count, mut failures) = (Instant::now(), 0, Failures::default());
        let requests = self.requests(api.revision().await?);
        while count == 0 || !self.aggressor.runs_once() && Instant::now() < until {
            let mut tasks = JoinSet::new();
            for task in 0..self.tasks {
                let api = api.clone();
                match requests.get(task as usize).cloned() {
                    Some((path, request)) => tasks.spawn(async move {
                        api.method(path)?.call_and_discard(request).await.map(drop)
                    }),
                    None => tasks.spawn(catch_up(api, self.data, task)),
                };
            }
            for error in tasks.join_all().await.into_iter().filter_map(Result::err) {
                if !error.is::<Rejected>() {
                    return Err(error);
                }
                failures.record(&error);
            }
            count += 1;
        }
        match self.aggressor {
            Aggressor::LeaseEnd | Aggressor::Delete => {
                let applied =
                    tokio::time::timeout(APPLY_TIMEOUT, self.deleted(&api, members)).await;
                applied.with_context(|| format!("the keys are not deleted: {failures:?}"))??;
            }
            Aggressor::Module => {
                let is_spent = failures.first.as_ref().is_some_and(|it| it.contains("fuel"));
                ensure!(is_spent, "the module did not run out of fuel: {failures:?}");
            }
            _ => {}
        }
        Ok(Rounds { count, elapsed: started_at.elapsed(), failures })
    }

    /// The method and the request of each task of a round. Empty for the watchers.
    fn requests(&self, revision: i64) -> Vec<(&'static str, Bytes)> {
        let all = message::prefix_range(KEY_PREFIX);
        let request = |task: u64| {
            Some(match self.aggressor {
                Aggressor::Lists => (grpc::RANGE, framed(&all)),
                Aggressor::Burst => {
                    let first = task * BURST_READ_KEYS % (self.data.keys - BURST_READ_KEYS);
                    let range_end = key(first + BURST_READ_KEYS);
                    (
                        grpc::RANGE,
                        framed(&pb::RangeRequest { range_end, ..message::get(key(first)) }),
                    )
                }
                Aggressor::LargePuts => {
                    (grpc::PUT, framed(&message::put(key(task), random_bytes(HUGE_VALUE_BYTES))))
                }
                Aggressor::LeaseEnd => {
                    (grpc::LEASE_REVOKE, framed(&pb::LeaseRevokeRequest { id: LEASE }))
                }
                Aggressor::Delete => {
                    let pb::RangeRequest { key, range_end, .. } = all.clone();
                    (
                        grpc::DELETE,
                        framed(&pb::DeleteRangeRequest { key, range_end, prev_kv: false }),
                    )
                }
                Aggressor::Compaction => {
                    (COMPACT, framed(&pb::CompactionRequest { revision, physical: true }))
                }
                Aggressor::Backup => (SNAPSHOT, framed(&pb::SnapshotRequest {})),
                Aggressor::Module => {
                    let (name, procedure) = ("probe".to_owned(), "run".to_owned());
                    let argument = r#"[{"op":"spin"}]"#.into();
                    (CALL, framed(&CallModuleRequest { name, procedure, argument }))
                }
                Aggressor::Watchers => return None,
            })
        };
        (0..self.tasks).filter_map(request).collect()
    }

    /// Waits until every member has deleted the keys. A request that times out still does that.
    async fn deleted(&self, api: &Api, members: &[Endpoint]) -> Result<()> {
        let request = pb::RangeRequest { serializable: true, ..message::get(self.data.key(0)) };
        for member in members {
            let api = api.connect_to(*member).await?;
            while !api.range(&request).await.is_ok_and(|read| read.kvs.is_empty()) {
                tokio::time::sleep(APPLY_POLL).await;
            }
        }
        Ok(())
    }
}

/// Creates one stream's watchers at the first revision, and receives all versions of their keys.
async fn catch_up(api: Api, data: Data, stream_number: u64) -> Result<()> {
    let create = |watcher| {
        let key = data.key(stream_number * WATCHERS_PER_STREAM + watcher);
        let create = pb::WatchCreateRequest { key, start_revision: 1, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let mut stream = api.open(grpc::WATCH, &create(0)).await?;
    (1..WATCHERS_PER_STREAM).try_for_each(|watcher| stream.send(framed(&create(watcher))))?;
    let mut events = 0;
    while events < WATCHERS_PER_STREAM * data.versions {
        let response: pb::WatchResponse = stream.next().await?;
        ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
        events += response.events.len() as u64;
    }
    Ok(())
}
