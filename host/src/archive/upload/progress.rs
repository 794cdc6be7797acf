//! How far the archive reaches, as this member knows it: for the uploads, the metrics and `doctor`.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use instar_archive::{Chain, Object};
use instar_config::{ArchiveConfig, limits};
use proto::instar::v1::ArchiveStatus;

use crate::metrics::metrics;

#[derive(Debug, Clone, Copy)]
pub enum Task {
    Segments,
    Bases,
    Retention,
}

pub struct Progress {
    url: String,
    interval: Duration,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The last segment of a chain that this member's log continues.
    end: Option<Object>,
    /// Applied indices beyond it, each with the time at which it was first seen.
    unarchived: VecDeque<(u64, Instant)>,
    /// Set while that chain is not known to have a base, and so restores nothing.
    without_base_since: Option<Instant>,
    /// The last error of each task, until it succeeds.
    errors: [Option<String>; 3],
    gap: Option<(String, Instant)>,
    is_stopping: bool,
}

impl Known {
    fn log_lag(&self) -> Duration {
        self.unarchived.front().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn lag(&self) -> Duration {
        self.log_lag().max(self.without_base_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

impl Progress {
    pub(super) fn new(config: &ArchiveConfig) -> Self {
        Self { url: config.url.to_string(), interval: config.interval, known: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn status(&self) -> ArchiveStatus {
        let known = self.lock();
        let gap = known.gap.as_ref().filter(|(_, at)| at.elapsed() < limits::ARCHIVE_GAP_REPORT);
        ArchiveStatus {
            url: self.url.clone(),
            lag_ms: known.lag().as_millis() as u64,
            interval_ms: self.interval.as_millis() as u64,
            revision: known.end.as_ref().map_or(0, |end| end.end.revision as i64),
            error: known.errors.iter().flatten().next().cloned().unwrap_or_default(),
            gap: gap.map(|(gap, _)| gap.clone()).unwrap_or_default(),
        }
    }

    /// Records the applied index, and updates the metric.
    pub(super) fn sample(&self, applied: u64) {
        let mut known = self.lock();
        let is_archived = known.end.as_ref().is_some_and(|end| end.end.index >= applied);
        let is_full = known.unarchived.len() == limits::ARCHIVE_LAG_SAMPLES;
        match known.unarchived.back_mut() {
            // Keeping the older time overstates the lag, and never hides it.
            Some((index, _)) if *index == applied || is_full => *index = applied,
            _ if is_archived => {}
            _ => known.unarchived.push_back((applied, Instant::now())),
        }
        metrics().archive.lag_seconds.set(known.lag().as_secs() as i64);
    }

    /// The age of the oldest entry that is not in a segment.
    pub(super) fn log_lag(&self) -> Duration {
        self.lock().log_lag()
    }

    pub(super) fn end(&self) -> Option<Object> {
        self.lock().end.clone()
    }

    /// Records that the archive has this segment, and that this member's log continues it.
    pub(super) fn set_end(&self, end: &Object) {
        self.set_archived(end.end.index);
        let mut known = self.lock();
        let before = known.end.replace(end.clone());
        if before.is_none_or(|before| before.chain != end.chain) {
            known.without_base_since.get_or_insert_with(Instant::now);
        }
    }

    /// Records that the archive has the entries up to `index`.
    pub(super) fn set_archived(&self, index: u64) {
        self.lock().unarchived.retain(|(applied, _)| *applied > index);
    }

    pub(super) fn set_has_base(&self, chain: &Chain, has_base: bool) {
        let mut known = self.lock();
        if known.end.as_ref().is_some_and(|end| end.chain == *chain) {
            if has_base {
                known.without_base_since = None;
            } else {
                known.without_base_since.get_or_insert_with(Instant::now);
            }
        }
    }

    pub(super) fn report_gap(&self, gap: String) {
        tracing::warn!("the archive has a gap, and starts from a new base: {gap}");
        metrics().archive.gaps.inc();
        self.lock().gap = Some((gap, Instant::now()));
    }

    /// Records the result of a task's step. Only the first of a series of failures is logged.
    pub(super) fn report(&self, task: Task, result: Result<(), impl Display>) {
        let error = result.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut self.lock().errors[task as usize], error.clone());
        metrics().archive.failures.inc_by(error.is_some().into());
        match (before, error) {
            (None, Some(error)) => tracing::warn!(?task, error, "cannot archive; retrying"),
            (Some(_), None) => tracing::info!(?task, "archiving works again"),
            _ => {}
        }
    }

    pub(super) fn is_failing(&self, task: Task) -> bool {
        self.lock().errors[task as usize].is_some()
    }

    pub(super) fn stop(&self) {
        self.lock().is_stopping = true;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.lock().is_stopping
    }
}
