//! The `history` workloads: what it costs to remove old revisions, and to remove many keys at once.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use crate::api_server::resource::scattered;
use crate::cluster::Cluster;
use crate::generator::closed_loop;
use crate::grpc::{self, Api};
use crate::message::{self, KEY_PREFIX};
use crate::meter::{DiskMeter, Histogram, Meter, Sample, now_ns};
use crate::options::Config;
use crate::{figure, usage};

const VALUE_BYTES: usize = 500;
const PUTS_PER_TRANSACTION: usize = 100;
const WRITERS: usize = 8;
const COMPACTED_KEYS: usize = 5_000;
const LEASE_ID: i64 = 1;
const LEASE_TTL_S: i64 = 36_000;
/// `--quick` divides each size by this.
const QUICK_DIVISOR: usize = 50;
/// The pause between the puts of the client that shares the cluster with a bulk operation.
const OTHER_PUT_PAUSE: Duration = Duration::from_millis(5);
/// `history-full-rate` writes this many times to its keys, and compacts at this interval.
const FULL_RATE_KEYS: usize = 20_000;
const FULL_RATE_PUTS: usize = 1_000_000;
const FULL_RATE_INTERVAL: Duration = Duration::from_secs(1);

/// An operation on many rows, and their number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bulk {
    Compaction(usize),
    Delete(usize),
    LeaseEnd(usize),
}

fn sized(config: &Config, count: usize) -> usize {
    if config.is_quick { count / QUICK_DIVISOR } else { count }
}

/// Makes `puts` puts of incompressible values, which visit `keys` keys in a scattered order.
async fn write(cluster: &Cluster, keys: usize, puts: usize, lease: i64) -> Result<()> {
    let transactions = 0..puts / PUTS_PER_TRANSACTION;
    closed_loop(&cluster.members(), WRITERS, transactions, async move |api: &Api, number| {
        let put = |turn| {
            let mut value = vec![0_u8; VALUE_BYTES];
            rand::fill(&mut value[..]);
            let put = message::put(message::key(scattered(turn, keys) as u64), value);
            message::operation(Request::RequestPut(pb::PutRequest { lease, ..put }))
        };
        let turns = number * PUTS_PER_TRANSACTION..(number + 1) * PUTS_PER_TRANSACTION;
        let request = pb::TxnRequest { success: turns.map(put).collect(), ..Default::default() };
        api.call::<pb::TxnResponse>(grpc::TXN, &request).await.map(drop)
    })
    .await
}

pub async fn bulk(cluster: &mut Cluster, config: &Config, bulk: Bulk) -> Result<Sample> {
    let (api, other) = (cluster.connect().await?, cluster.connect().await?);
    let (Bulk::Compaction(rows) | Bulk::Delete(rows) | Bulk::LeaseEnd(rows)) = bulk;
    let rows = sized(config, rows);
    let (keys, lease) = match bulk {
        Bulk::Compaction(_) => (COMPACTED_KEYS, 0),
        Bulk::Delete(_) => (rows, 0),
        Bulk::LeaseEnd(_) => {
            let grant = pb::LeaseGrantRequest { id: LEASE_ID, ttl: LEASE_TTL_S };
            api.call::<pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
            (rows, LEASE_ID)
        }
    };
    write(cluster, keys, rows, lease).await?;
    tokio::time::sleep(config.flush_time).await;

    let (disk, meter) = (DiskMeter::start(cluster)?, Meter::start(&cluster.pids())?);
    let (mut latencies, mut sample) = (Histogram::default(), Sample::default());
    let (is_done, read_before) = (Cell::new(false), usage::bytes_read(&cluster.pids())?);
    let operation = async {
        let result = operate(&api, bulk).await;
        is_done.set(true);
        (result, meter.cost(&cluster.pids()))
    };
    let other_puts = async {
        while !is_done.get() {
            let (started_ns, put) = (now_ns(), message::put("/other".into(), ""));
            if let Err(error) = other.call::<pb::PutResponse>(grpc::PUT, &put).await {
                sample.failures.record(&error);
            }
            latencies.record_since(started_ns);
            tokio::time::sleep(OTHER_PUT_PAUSE).await;
        }
    };
    let ((result, cost), ()) = tokio::join!(operation, other_puts);
    let cost = cost?;
    if let Some(error) = result? {
        sample.failures.record(&error);
    }
    tokio::time::sleep(config.flush_time).await;
    sample.requests = latencies.count() + 1;
    sample.add("time, s", cost.elapsed.as_secs_f64());
    sample.add("CPU per row, µs", cost.cpu_us_per(rows as u64));
    let read = usage::bytes_read(&cluster.pids())? - read_before;
    sample.add("bytes read from files per row", read as f64 / rows as f64);
    sample.add("the longest other put, ms", latencies.quantile_ms(1.0));
    let bytes = (rows * VALUE_BYTES) as u64;
    sample.add("disk bytes per byte of the rows", disk.per_byte(cluster, bytes)?);
    Ok(sample)
}

/// Runs an operation to its end. Returns the error if the request timed out before that.
async fn operate(api: &Api, bulk: Bulk) -> Result<Option<anyhow::Error>> {
    let all = pb::RangeRequest { count_only: true, ..message::prefix_range(KEY_PREFIX) };
    let result = match bulk {
        Bulk::Compaction(_) => return api.compact(api.revision().await?).await.map(|()| None),
        Bulk::Delete(_) => {
            let (key, range_end) = (all.key.clone(), all.range_end.clone());
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            api.call::<pb::DeleteRangeResponse>(grpc::DELETE, &delete).await.map(drop)
        }
        Bulk::LeaseEnd(_) => {
            let revoke = pb::LeaseRevokeRequest { id: LEASE_ID };
            api.call::<pb::LeaseRevokeResponse>(grpc::LEASE_REVOKE, &revoke).await.map(drop)
        }
    };
    let Err(error) = result else { return Ok(None) };
    // A linearizable read times out too, until the entry is applied.
    loop {
        match api.range(&all).await {
            Ok(range) => ensure!(range.count == 0, "{} keys are left after: {error}", range.count),
            Err(error) if error.is::<grpc::Rejected>() => continue,
            Err(error) => return Err(error),
        }
        return Ok(Some(error));
    }
}

/// Writes as fast as the cluster can, and compacts all the while.
pub async fn full_rate(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let (api, puts) = (cluster.connect().await?, sized(config, FULL_RATE_PUTS));
    let (disk, meter) = (DiskMeter::start(cluster)?, Meter::start(&cluster.pids())?);
    let longest = Cell::new(Duration::ZERO);
    let compact = async || {
        let began = Instant::now();
        // It gives each compaction a revision of its own.
        api.call::<pb::PutResponse>(grpc::PUT, &message::put("/other".into(), "")).await?;
        api.compact(api.revision().await?).await?;
        longest.set(longest.get().max(began.elapsed()));
        anyhow::Ok(())
    };
    let is_written = Cell::new(None);
    let writing = async {
        write(cluster, FULL_RATE_KEYS, puts, 0).await?;
        is_written.set(Some(meter.cost(&cluster.pids())?.elapsed));
        anyhow::Ok(())
    };
    let compacting = async {
        while is_written.get().is_none() {
            tokio::join!(compact(), tokio::time::sleep(FULL_RATE_INTERVAL)).0?;
        }
        compact().await
    };
    tokio::try_join!(writing, compacting)?;
    let cost = meter.cost(&cluster.pids())?;
    let mut sample = Sample { requests: (puts / PUTS_PER_TRANSACTION) as u64, ..Sample::default() };
    sample.add("time of the puts, s", is_written.get().unwrap_or_default().as_secs_f64());
    sample.add("CPU, s", cost.cpu.as_secs_f64());
    sample.add("the longest compaction, s", longest.get().as_secs_f64());
    sample.add(figure::UPDATE_CPU, cost.cpu_us_per(puts as u64));
    sample.add(figure::UPDATE_DISK, disk.per_byte(cluster, (puts * VALUE_BYTES) as u64)?);
    sample.set_memory(usage::memory_of(&cluster.pids())?);
    Ok(sample)
}
