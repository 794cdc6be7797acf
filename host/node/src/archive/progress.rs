//! The last archived entry and the last restorable point, as this member knows them: for the uploads, the metrics
//! and `doctor`. It also passes the requests of `archive base` to the thread that serves them.

use std::collections::VecDeque;
use std::fmt::Display;
use std::time::{Duration, Instant};

use instar_archive::{Chain, Object, Point};
use instar_config::ArchiveConfig;
use instar_metrics::metrics;
use parking_lot::Mutex;
use proto::instar::v1::ArchiveStatus;
use tokio::sync::oneshot;

use super::naming;
use crate::limits;

#[derive(Debug, Clone, Copy)]
pub enum Task {
    Segments,
    Bases,
    Retention,
}

/// Takes the uploaded base, or the reason why there is none.
type BaseRequest = oneshot::Sender<Result<Object, String>>;

pub struct Progress {
    url: String,
    recipients: String,
    interval: Duration,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The last segment of a chain that this member's log continues.
    end: Option<Object>,
    /// When `end` last changed.
    advanced: Option<Instant>,
    /// The applied log indices after `end`, each with the time at which it was first seen.
    unarchived: VecDeque<(u64, Instant)>,
    /// Since when the chain's latest point has not been known to be restorable. `None` while it is.
    unsound_since: Option<Instant>,
    restorable: Option<Point>,
    base_requests: Vec<BaseRequest>,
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
        self.log_lag().max(self.unsound_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

impl Progress {
    pub(super) fn new(config: &ArchiveConfig) -> Self {
        let recipients = naming::recipients(&config.recipients);
        Self {
            url: config.url.absolute().to_string(),
            recipients: recipients.map_or("none".to_owned(), |hash| format!("{hash:08x}")),
            interval: config.interval,
            known: Mutex::default(),
        }
    }

    pub fn status(&self) -> ArchiveStatus {
        let known = self.known.lock();
        let gap = known.gap.as_ref().filter(|(_, at)| at.elapsed() < limits::ARCHIVE_GAP_REPORT);
        ArchiveStatus {
            url: self.url.clone(),
            lag_ms: known.lag().as_millis() as u64,
            interval_ms: self.interval.as_millis() as u64,
            revision: known.restorable.map_or(0, |point| point.revision as i64),
            index: known.restorable.map_or(0, |point| point.index),
            cluster: known.end.as_ref().map(|end| end.chain.to_string()).unwrap_or_default(),
            recipients: self.recipients.clone(),
            error: known.errors.iter().flatten().next().cloned().unwrap_or_default(),
            gap: gap.map(|(gap, _)| gap.clone()).unwrap_or_default(),
        }
    }

    /// `None` if too many requests wait already.
    pub fn request_base(&self) -> Option<oneshot::Receiver<Result<Object, String>>> {
        let requests = &mut self.known.lock().base_requests;
        requests.retain(|request| !request.is_closed());
        if requests.len() == limits::ARCHIVE_BASE_REQUESTS {
            return None;
        }
        let (request, result) = oneshot::channel();
        requests.push(request);
        Some(result)
    }

    pub(super) fn take_base_requests(&self) -> Vec<BaseRequest> {
        std::mem::take(&mut self.known.lock().base_requests)
    }

    /// Records the applied index, and updates the metrics.
    pub(super) fn sample(&self, applied: u64) {
        let mut known = self.known.lock();
        let is_archived = known.end.as_ref().is_some_and(|end| end.end.index >= applied);
        let is_full = known.unarchived.len() == limits::ARCHIVE_LAG_SAMPLES;
        match known.unarchived.back_mut() {
            // Keeping the older time overstates the lag, and never hides it.
            Some((index, _)) if *index == applied || is_full => *index = applied,
            _ if is_archived => {}
            _ => known.unarchived.push_back((applied, Instant::now())),
        }
        let archive = &metrics().archive;
        archive.lag_seconds.set(known.lag().as_secs() as i64);
        archive.restorable_revision.set(known.restorable.map_or(0, |it| it.revision as i64));
        archive.failing.set(known.errors.iter().any(Option::is_some).into());
    }

    /// The age of the oldest entry that is not in a segment.
    pub(super) fn log_lag(&self) -> Duration {
        self.known.lock().log_lag()
    }

    pub(super) fn end(&self) -> Option<Object> {
        self.known.lock().end.clone()
    }

    /// Records that the archive has this segment, and that this member's log continues it.
    pub(super) fn set_end(&self, end: &Object) {
        self.set_archived(end.end.index);
        let mut known = self.known.lock();
        let before = known.end.replace(end.clone());
        if before.as_ref().is_none_or(|before| before.end.index != end.end.index) {
            known.advanced = Some(Instant::now());
        }
        if before.is_none_or(|it| it.chain != end.chain || it.recipients != end.recipients) {
            known.unsound_since.get_or_insert_with(Instant::now);
        }
        if known.unsound_since.is_none() {
            known.restorable = Some(end.end);
        }
    }

    /// For how long this member has seen no new segment.
    pub(super) fn idle(&self) -> Duration {
        self.known.lock().advanced.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Records that the archive has the entries up to `index`.
    pub(super) fn set_archived(&self, index: u64) {
        self.known.lock().unarchived.retain(|(applied, _)| *applied > index);
    }

    pub(super) fn is_sound(&self) -> bool {
        self.known.lock().unsound_since.is_none()
    }

    /// Records that a chain restores its end.
    pub(super) fn set_sound(&self, chain: &Chain) {
        let mut known = self.known.lock();
        if let Some(end) = known.end.as_ref().filter(|end| end.chain == *chain) {
            known.restorable = Some(end.end);
            known.unsound_since = None;
        }
    }

    /// Records that a chain does not, and what the archive restores instead.
    pub(super) fn set_unsound(&self, chain: &Chain, restorable: Option<Point>) {
        let mut known = self.known.lock();
        if known.end.as_ref().is_some_and(|end| end.chain == *chain) {
            known.restorable = restorable;
            known.unsound_since.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn report_gap(&self, gap: String) {
        tracing::warn!("the archive has a gap, and starts from a new base: {gap}");
        metrics().archive.gaps.inc();
        self.known.lock().gap = Some((gap, Instant::now()));
    }

    /// Records the result of a task's step. Only the first of a series of failures is logged.
    pub(super) fn report(&self, task: Task, result: Result<(), impl Display>) {
        let error = result.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut self.known.lock().errors[task as usize], error.clone());
        metrics().archive.failures.inc_by(error.is_some().into());
        match (before, error) {
            (None, Some(error)) => tracing::warn!(?task, error, "cannot archive; retrying"),
            (Some(_), None) => tracing::info!(?task, "archiving works again"),
            _ => {}
        }
    }

    pub(super) fn is_failing(&self, task: Task) -> bool {
        self.known.lock().errors[task as usize].is_some()
    }

    pub(super) fn stop(&self) {
        let mut known = self.known.lock();
        known.is_stopping = true;
        known.base_requests.clear();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.known.lock().is_stopping
    }
}
