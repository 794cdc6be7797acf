//! Logging and metrics for one snapshot transfer: its start, progress and result.

use std::fmt::Display;
use std::time::Instant;

use instar_env::RarePath;
use instar_metrics::{Transfers, member_label, metrics};
use parking_lot::Mutex;
use proto::instar::peer::SnapshotHeader;

use crate::limits;

#[derive(Debug, Clone, Copy)]
pub enum Direction {
    Send,
    Receive,
}

/// A transfer that is dropped without `finish` counts as failed.
pub struct TransferReport {
    action: &'static str,
    metrics: &'static Transfers,
    peer: String,
    size_bytes: u64,
    began: Instant,
    progress: Mutex<Transferred>,
}

struct Transferred {
    bytes: u64,
    logged: Instant,
    has_ended: bool,
}

impl TransferReport {
    pub fn begin(direction: Direction, peer_id: u64, header: &SnapshotHeader) -> Self {
        let SnapshotHeader { size_bytes, offset, .. } = *header;
        let (action, metrics) = match direction {
            Direction::Send => ("sending", &metrics().snapshots.sent),
            Direction::Receive => ("receiving", &metrics().snapshots.received),
        };
        let peer = member_label(peer_id);
        let began = Instant::now();
        if offset == 0 {
            tracing::info!(peer, size_bytes, "{action} a snapshot");
        } else {
            RarePath::SnapshotResumed.reached();
            tracing::info!(peer, done_bytes = offset, size_bytes, "resumed {action} a snapshot");
        }
        metrics.in_flight.with_label_values(&[&peer]).inc();
        let progress = Mutex::new(Transferred { bytes: offset, logged: began, has_ended: false });
        Self { action, metrics, peer, size_bytes, began, progress }
    }

    pub fn advance(&self, bytes: usize) {
        let Self { peer, size_bytes, .. } = self;
        self.metrics.bytes.with_label_values(&[peer]).inc_by(bytes as u64);
        let mut progress = self.progress.lock();
        progress.bytes += bytes as u64;
        if progress.logged.elapsed() >= limits::SNAPSHOT_LOG_INTERVAL {
            progress.logged = Instant::now();
            let done_bytes = progress.bytes;
            tracing::info!(peer, done_bytes, size_bytes, "snapshot transfer in progress");
        }
    }

    /// Finishes a transfer that gets no response. It succeeded if the whole snapshot was sent.
    pub fn finish_sent(&self) {
        let bytes = self.progress.lock().bytes;
        self.finish((bytes != self.size_bytes).then_some(&"the stream ended early"));
    }

    /// Only the first call has an effect.
    pub fn finish(&self, failure: Option<&dyn Display>) {
        let mut progress = self.progress.lock();
        if std::mem::replace(&mut progress.has_ended, true) {
            return;
        }
        let Self { action, metrics, peer, size_bytes, .. } = self;
        let took = self.began.elapsed();
        let done_bytes = progress.bytes;
        metrics.in_flight.with_label_values(&[peer]).dec();
        match failure {
            None => {
                metrics.successes.with_label_values(&[peer]).inc();
                metrics.seconds.with_label_values(&[peer]).observe(took.as_secs_f64());
                tracing::info!(peer, size_bytes, ?took, "finished {action} the snapshot");
            }
            Some(error) => {
                metrics.failures.with_label_values(&[peer]).inc();
                tracing::warn!(peer, done_bytes, size_bytes, %error, "{action} the snapshot failed");
            }
        }
    }
}

impl Drop for TransferReport {
    fn drop(&mut self) {
        self.finish(Some(&"the transfer was cancelled"));
    }
}
