//! The put workload that both checks run, with its setup and cleanup.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indicatif::ProgressBar;
use proto::etcdserverpb as pb;
use tokio::task::LocalSet;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::kv::get::range;
use crate::commands::rpc;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::line;
use crate::settings::Settings;

/// The timeout of requests outside the workload.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Workload {
    pub clients: usize,
    /// Writes per second.
    pub perf_rate: u32,
    /// The total number of keys.
    pub datascale_keys: u64,
}

pub fn workload(invocation: &Invocation) -> Result<Workload, Failure> {
    let load = invocation.text("load");
    let (clients, perf_rate, datascale_keys) = match load.as_str() {
        "s" | "small" => (50, 150, 10_000),
        "m" | "medium" => (200, 1000, 100_000),
        "l" | "large" => (500, 8000, 1_000_000),
        "xl" | "xLarge" => (1000, 15_000, 3_000_000),
        _ => {
            let message = format!("unknown load option {load}");
            return Err(Failure::new(failure::BAD_FEATURE, message));
        }
    };
    Ok(Workload { clients, perf_rate, datascale_keys })
}

/// The latencies and errors of a workload.
#[derive(Default)]
pub struct Report {
    pub seconds: RefCell<Vec<f64>>,
    pub errors: RefCell<BTreeMap<String, u64>>,
}

impl Report {
    pub fn deviation(&self) -> f64 {
        let seconds = self.seconds.borrow();
        let count = seconds.len().max(1) as f64;
        let mean = seconds.iter().sum::<f64>() / count;
        let square = |taken: &f64| (taken - mean) * (taken - mean);
        (seconds.iter().map(square).sum::<f64>() / count).sqrt()
    }

    pub fn slowest(&self) -> f64 {
        self.seconds.borrow().iter().copied().fold(0.0, f64::max)
    }

    /// The output lines for errors. Empty if there were none.
    pub fn error_lines(&self) -> Vec<String> {
        let errors = self.errors.borrow();
        let title = (!errors.is_empty()).then(|| "FAIL: too many errors".to_owned());
        let each = errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
        title.into_iter().chain(each).collect()
    }
}

/// Runs puts from `clients` clients. `next` yields each key, with an optional start time.
pub async fn put_all(
    settings: &Settings,
    clients: usize,
    next: Rc<dyn Fn() -> Option<(Option<Instant>, Bytes)>>,
    value_bytes: usize,
    done: Rc<dyn Fn()>,
) -> Result<Rc<Report>, Failure> {
    let report = Rc::new(Report::default());
    let tasks = LocalSet::new();
    let value = Bytes::from(vec![0; value_bytes]);
    for _ in 0..clients {
        let client = Client::connect(settings, None).await?;
        let next = next.clone();
        let done = done.clone();
        let report = report.clone();
        let value = value.clone();
        tasks.spawn_local(async move {
            while let Some((at, key)) = next() {
                if let Some(at) = at {
                    tokio::time::sleep_until(at.into()).await;
                }
                let started = Instant::now();
                let value = value.clone();
                let request = pb::PutRequest { key, value, ..Default::default() };
                match rpc!(client, Never, kv.put(request)) {
                    Ok(_) => report.seconds.borrow_mut().push(started.elapsed().as_secs_f64()),
                    Err(failure) => {
                        *report.errors.borrow_mut().entry(failure.message).or_default() += 1;
                    }
                }
                done();
            }
        });
    }
    tasks.await;
    Ok(report)
}

/// Finishes the progress bar and moves to the next line.
pub fn finish_bar(bar: &ProgressBar) {
    bar.finish();
    if !bar.is_hidden() {
        err_line!("");
    }
}

pub fn random_key(prefix: &str, bytes: usize) -> Bytes {
    let number: u64 = rand::random();
    let mut key = prefix.as_bytes().to_vec();
    key.extend_from_slice(&number.to_be_bytes());
    key.resize(prefix.len() + bytes, 0);
    key.into()
}

/// Fails if the prefix already has keys.
pub async fn must_be_empty(client: &Client, prefix: &str, quote: &str) -> Result<(), Failure> {
    let (key, range_end) = range(prefix, Bytes::new(), true, false);
    let request = pb::RangeRequest { key, range_end, limit: 1, ..Default::default() };
    let response = rpc!(client, Read, kv.range(request))?;
    if response.kvs.is_empty() {
        Ok(())
    } else {
        let quoted = go::quote(prefix.as_bytes());
        let message = format!(
            "prefix {quoted} has keys. Delete with {quote}etcdctl del --prefix {prefix}{quote} first"
        );
        Err(Failure::new(failure::INVALID_INPUT, message))
    }
}

pub async fn clean_up(settings: &Settings, prefix: &str, compact: bool) -> Result<(), Failure> {
    let client = Client::connect(settings, Some(CLEANUP_TIMEOUT)).await?;
    let (key, range_end) = range(prefix, Bytes::new(), true, false);
    let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    let deleted = match rpc!(client, Never, kv.delete_range(request)) {
        Ok(deleted) => deleted,
        Err(failure) => {
            return line(format!("FAIL: Cleanup failed during key deletion: ERROR({failure})"));
        }
    };
    if !compact {
        return Ok(());
    }
    let revision = deleted.header.map_or(0, |header| header.revision);
    line(format!("Compacting with revision {revision}"))?;
    rpc!(client, Never, kv.compact(pb::CompactionRequest { revision, physical: true }))?;
    line(format!("Compacted with revision {revision}"))
}

pub async fn defragment(settings: &Settings) -> Result<(), Failure> {
    for endpoint in &settings.endpoints {
        let quoted = go::quote(endpoint.as_bytes());
        line(format!("Defragmenting {quoted}"))?;
        let client = Client::connect(&settings.at(endpoint), Some(CLEANUP_TIMEOUT)).await?;
        rpc!(client, Never, maintenance.defragment(pb::DefragmentRequest {}))?;
        line(format!("Defragmented {quoted}"))?;
    }
    Ok(())
}
