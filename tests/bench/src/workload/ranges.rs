//! The `ranges` workload: the server's CPU time for every combination of a store, a revision and a
//! range's options. It finds a request that is far dearer than in etcd, although a similar one is cheap.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, RangeRequest};

use super::calls::SETTLE_TIME;
use crate::cluster::Cluster;
use crate::grpc::{self, Api, framed};
use crate::message;
use crate::meter::{Meter, Sample};
use crate::options::Config;

/// Each combination is repeated for this long, and at least this often.
const MEASURED: Duration = Duration::from_millis(200);
const REQUESTS_MIN: u64 = 3;
const PAGE_KEYS: i64 = 10;
/// The size of the transactions that fill a store.
const TXN_PUTS: usize = 100;
const TXN_BYTES: usize = 1 << 20;

struct Store {
    name: &'static str,
    prefix: &'static str,
    keys: usize,
    versions: usize,
    value_bytes: usize,
    /// The keys that are left. The others are deleted, and not compacted.
    live_keys: usize,
}

const STORES: [Store; 3] = [
    Store {
        name: "deleted keys",
        prefix: "/d/",
        keys: 50_000,
        versions: 1,
        value_bytes: 8,
        live_keys: 20,
    },
    Store {
        name: "many versions",
        prefix: "/v/",
        keys: 5_000,
        versions: 10,
        value_bytes: 256,
        live_keys: 5_000,
    },
    Store {
        name: "large values",
        prefix: "/l/",
        keys: 1_000,
        versions: 1,
        value_bytes: 16 << 10,
        live_keys: 1_000,
    },
];

impl Store {
    /// Returns the revision at which half of the puts were made.
    async fn fill(&self, api: &Api, divisor: usize) -> Result<i64> {
        let key = |number: usize| format!("{}{number:08}", self.prefix);
        let (first, keys) = (api.revision().await?, self.keys / divisor);
        let numbers = Vec::from_iter(0..keys);
        for _ in 0..self.versions {
            for numbers in numbers.chunks(TXN_PUTS.min(TXN_BYTES / self.value_bytes)) {
                let put = |number: &usize| {
                    let value = Vec::from_iter((0..self.value_bytes).map(|_| rand::random::<u8>()));
                    message::operation(Request::RequestPut(message::put(
                        key(*number).into(),
                        value,
                    )))
                };
                let txn = pb::TxnRequest {
                    success: numbers.iter().map(put).collect(),
                    ..Default::default()
                };
                api.call::<pb::TxnResponse>(grpc::TXN, &txn).await?;
            }
        }
        let halfway = (first + 1).midpoint(api.revision().await?);
        let (key, range_end) = (key(0).into(), key(keys.saturating_sub(self.live_keys)).into());
        let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        let success = vec![message::operation(Request::RequestDeleteRange(delete))];
        api.call::<pb::TxnResponse>(grpc::TXN, &pb::TxnRequest { success, ..Default::default() })
            .await?;
        Ok(halfway)
    }
}

fn options(all: &RangeRequest, halfway: i64) -> [(&'static str, RangeRequest); 7] {
    let page = RangeRequest { limit: PAGE_KEYS, ..all.clone() };
    let sorted = |target: SortTarget| RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: target.into(),
        ..page.clone()
    };
    [
        ("all", all.clone()),
        ("page", page.clone()),
        ("count", RangeRequest { count_only: true, ..all.clone() }),
        ("keys", RangeRequest { keys_only: true, ..all.clone() }),
        ("page by revision", sorted(SortTarget::Mod)),
        ("page by value", sorted(SortTarget::Value)),
        ("filtered page", RangeRequest { min_mod_revision: halfway, ..page.clone() }),
    ]
}

pub async fn run(cluster: &Cluster, config: &Config) -> Result<Sample> {
    let api = cluster.connect().await?;
    let (divisor, measured) = if config.is_quick { (50, MEASURED / 50) } else { (1, MEASURED) };
    let mut sample = Sample::default();
    for store in &STORES {
        let halfway = store.fill(&api, divisor).await?;
        let recent = api.revision().await?;
        api.call::<pb::PutResponse>(grpc::PUT, &message::put("/other".into(), "")).await?;
        tokio::time::sleep(SETTLE_TIME / divisor as u32).await;
        for (when, revision) in [("latest", 0), ("one earlier", recent), ("halfway", halfway)] {
            let all = RangeRequest { revision, ..message::prefix_range(store.prefix) };
            for (option, request) in options(&all, halfway) {
                ensure!(api.range(&request).await?.count > 0, "{request:?} finds no keys");
                let (mut method, frame) = (api.method(grpc::RANGE)?, framed(&request));
                let (meter, started) = (Meter::start(&cluster.pids())?, Instant::now());
                let mut requests = 0;
                while requests < REQUESTS_MIN || started.elapsed() < measured {
                    method.call_and_discard(frame.clone()).await?;
                    requests += 1;
                }
                // A figure's name lives as long as the process, and there are only a few dozen.
                let name = format!("{}, {when}, {option}: CPU µs", store.name).leak();
                sample.add(name, meter.cost(&cluster.pids())?.cpu_us_per(requests));
                sample.requests += requests;
            }
        }
    }
    Ok(sample)
}
