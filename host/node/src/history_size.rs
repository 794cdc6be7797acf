//! Measures how much of the store is history, which a compaction would remove.
//!
//! A row of the `key` table is history once a later row has the same key, or if it marks a delete. To
//! bound its memory, the scan follows only the rows that it samples, each as likely as it is large. The
//! error is then below 1 % of the store's size.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use instar_apply::{Fields, KEY_TABLE};
use instar_metrics::metrics;
use instar_storage::{StorageError, Tables, View, Views};
use tokio::sync::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::background::{self, Cancellation};

const SAMPLES: u64 = 1 << 16;
/// The number of the field `key` in `mvccpb.KeyValue`.
const KEY_FIELD: u32 = 1;
/// The length of a row's key, unless it marks a delete.
const PUT_KEY_BYTES: usize = 17;
/// The metric's scans take at most this part of one core, and are at least `METRIC_PAUSE` apart.
const METRIC_TIME_DIVISOR: u32 = 500;
const METRIC_PAUSE: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct HistorySize {
    pub live_bytes: u64,
    /// What a compaction at each revision would free. Both numbers ascend.
    freed: Vec<(i64, u64)>,
}

impl HistorySize {
    pub fn bytes(&self) -> u64 {
        self.freed.last().map_or(0, |(_, bytes)| *bytes)
    }

    /// The first revision whose compaction frees so much.
    pub fn revision_that_frees(&self, bytes: u64) -> Option<i64> {
        self.freed.iter().find(|(_, freed)| *freed >= bytes).map(|(revision, _)| *revision)
    }
}

/// `None` after an error, which is logged.
pub async fn measure(view: Arc<View>) -> Option<HistorySize> {
    let scanned = background::run("history-size", move |cancellation| scan(&view, cancellation));
    let size = scanned.await.and_then(|size| size.map_err(std::io::Error::other));
    let size =
        size.inspect_err(|error| tracing::warn!(%error, "cannot measure the history")).ok()?;
    metrics().maintenance.live_bytes.set(size.live_bytes.cast_signed());
    Some(size)
}

fn scan(view: &View, cancellation: &Cancellation) -> Result<HistorySize, StorageError> {
    let in_use_bytes = view.size().in_use_bytes();
    let mut sampler = Sampler::new(in_use_bytes);
    if let Some(table) = view.table_named(KEY_TABLE) {
        view.scan(table, &[], &[], false, &mut |row_key, row| {
            let key = Fields(row).find(|(field, _)| *field == KEY_FIELD).unwrap_or_default().1;
            let revision = row_key.first_chunk().map_or(0, |it| i64::from_be_bytes(*it));
            let (bytes, is_delete) = (row_key.len() + row.len(), row_key.len() > PUT_KEY_BYTES);
            let is_sampled = sampler.add(revision, key, bytes as u64, is_delete);
            if is_sampled { cancellation.check() } else { ControlFlow::Continue(()) }
        })?;
    }
    let mut size = HistorySize { live_bytes: 0, freed: sampler.freed };
    size.live_bytes = in_use_bytes.saturating_sub(size.bytes());
    Ok(size)
}

struct Sampler {
    /// The bytes that one sample stands for.
    step: u64,
    scanned_bytes: u64,
    samples: u64,
    /// The bytes that the last row of a key stands for, by the key's hash, if that row is sampled.
    latest: HashMap<u64, u64>,
    freed: Vec<(i64, u64)>,
}

impl Sampler {
    fn new(total_bytes: u64) -> Self {
        let (latest, freed) = Default::default();
        Self { step: total_bytes / SAMPLES + 1, scanned_bytes: 0, samples: 0, latest, freed }
    }

    /// Returns whether the row is sampled.
    fn add(&mut self, revision: i64, key: &[u8], bytes: u64, is_delete: bool) -> bool {
        self.scanned_bytes += bytes;
        let mut weight = 0;
        // One sample in each step, at a place that follows no pattern of the writes.
        let place = |sample: u64| sample * self.step + xxh3_64(&sample.to_le_bytes()) % self.step;
        while place(self.samples) < self.scanned_bytes {
            self.samples += 1;
            weight += self.step;
        }
        let key = xxh3_64(key);
        let mut obsolete = self.latest.remove(&key).unwrap_or(0);
        if is_delete {
            obsolete += weight;
        } else if weight > 0 {
            self.latest.insert(key, weight);
        }
        if obsolete > 0 {
            self.freed.push((revision, self.freed.last().map_or(0, |last| last.1) + obsolete));
        }
        weight > 0
    }
}

/// Keeps the metric of live bytes recent, for as long as somebody reads the metrics.
#[derive(Default)]
pub struct LiveBytesMeter(Arc<Mutex<Option<Measured>>>);

struct Measured {
    applied_index: u64,
    next: Instant,
}

impl LiveBytesMeter {
    /// Starts a measurement in the background, if one is due.
    pub fn refresh(&self, views: &Views) {
        let Ok(mut last) = self.0.clone().try_lock_owned() else { return };
        let (view, began) = (views.latest(), Instant::now());
        let applied_index = view.applied_state().applied_index();
        if last.as_ref().is_none_or(|it| it.applied_index != applied_index && it.next <= began) {
            tokio::spawn(async move {
                measure(view).await;
                let pause = METRIC_PAUSE.max(began.elapsed() * METRIC_TIME_DIVISOR);
                *last = Some(Measured { applied_index, next: Instant::now() + pause });
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows are 100 bytes each, and every other one rewrites the same key.
    #[test]
    fn one_small_hot_key_among_many_is_measured() {
        const ROWS: i64 = 400_000;
        let mut sampler = Sampler::new(ROWS as u64 * 100);
        for revision in 0..ROWS {
            let key = if revision % 2 == 0 { 0 } else { revision };
            sampler.add(revision, &key.to_le_bytes(), 100, false);
        }
        assert!(sampler.latest.len() as u64 <= SAMPLES);
        let size = HistorySize { live_bytes: 0, freed: sampler.freed };
        assert!(size.bytes().abs_diff(20_000_000) < 400_000, "{}", size.bytes());
        let middle = size.revision_that_frees(size.bytes() / 2).expect("a revision");
        assert!(middle.abs_diff(ROWS / 2) < 8_000, "{middle}");
    }

    #[test]
    fn deleted_key_is_history_from_its_delete_on() {
        let mut sampler = Sampler::new(1_000);
        for (revision, key, bytes, is_delete) in
            [(2, b"a", 500, false), (3, b"b", 70, false), (4, b"a", 20, true)]
        {
            sampler.add(revision, key, bytes, is_delete);
        }
        assert_eq!(sampler.freed, [(4, 520)]);
    }
}
