//! Uploads base snapshots. The leader uploads one when the next is due, or when the latest point of the current
//! chain cannot be restored, and it deletes expired objects. Any member uploads a base on request.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_archive::envelope::write_field;
use instar_archive::{ArchivedLog, Chain, Kind, Object, Retention};
use instar_env::{RarePath, thread};
use instar_raft::clock::wall_time_ms;
use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use instar_storage::snapshot;
use prost::Message;

use super::check::{self, ChainState};
use super::progress::Task;
use super::source::{BACKOFF_FACTOR, UploadError, Uploader, blank_token_key};

/// How often, in archive intervals, a sound chain is checked: by the leader, and by the others.
const LEADER_CHECK_INTERVALS: u32 = 12;
const FOLLOWER_CHECK_INTERVALS: u32 = 60;
/// The longest time between two deletions of expired objects. Each lists the cluster's objects.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// How often it checks for the first segment of a chain, or for the one that reaches a base.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often it checks for a request.
const REQUEST_POLL: Duration = Duration::from_secs(1);

pub struct Bases {
    uploader: Arc<Uploader>,
    /// The result of the last check, if it found that the chain's latest point can be restored.
    sound: Option<Sound>,
    /// The loss that was last reported, so that it is reported once.
    loss: Option<String>,
    expired: Option<Instant>,
    next_step: Instant,
    backoff: Duration,
}

struct Sound {
    base: Object,
    checked: Instant,
    as_leader: bool,
}

impl Bases {
    pub fn new(uploader: Arc<Uploader>) -> Self {
        let next_step = Instant::now();
        Self {
            uploader,
            sound: None,
            loss: None,
            expired: None,
            next_step,
            backoff: Duration::ZERO,
        }
    }

    /// The time until the next step.
    pub fn pause(&self) -> Duration {
        match self.uploader.progress.end() {
            None => POLL_INTERVAL,
            Some(_) => self.uploader.config.interval.min(REQUEST_POLL),
        }
    }

    pub fn step(&mut self) {
        let uploader = self.uploader.clone();
        let Uploader { config, progress, .. } = &*uploader;
        self.serve_requests();
        if Instant::now() >= self.next_step
            && let Some(end) = progress.end()
        {
            self.backoff = Duration::ZERO;
            progress.report(Task::Bases, self.maintain(&end));
            self.next_step = Instant::now() + config.interval.max(self.backoff);
        }
    }

    fn serve_requests(&mut self) {
        let progress = self.uploader.progress.clone();
        let end = progress.end();
        if end.is_none() && !progress.is_failing(Task::Segments) {
            return;
        }
        let requests = progress.take_base_requests();
        if requests.is_empty() {
            return;
        }
        let uploaded = end.and_then(|end| self.upload(&end.chain).transpose());
        let result = uploaded.unwrap_or(Err(UploadError::LogNotArchived));
        let result = result.map_err(|error| error.to_string());
        for request in requests {
            // Sending fails if the client has stopped waiting.
            drop(request.send(result.clone()));
        }
    }

    fn maintain(&mut self, end: &Object) -> Result<(), UploadError> {
        let uploader = self.uploader.clone();
        let Uploader { config, source, progress, .. } = &*uploader;
        let leads = source.status.leader.leads();
        // Another member may have uploaded the base that is due.
        if self.needs_check(end, leads) || leads && self.is_due() {
            self.check(end, leads)?;
        }
        // Expiry follows even if the upload fails, because it may make the room that is missing.
        let mut uploaded = Ok(());
        if leads && self.is_due() && !progress.is_failing(Task::Segments) {
            uploaded = self.upload(&end.chain).map(drop);
        }
        let interval = config.base_interval.min(EXPIRY_INTERVAL);
        if leads && self.expired.is_none_or(|at| at.elapsed() >= interval) {
            self.expired = Some(Instant::now());
            progress.report(Task::Retention, self.delete_expired(&end.chain));
        }
        uploaded
    }

    fn needs_check(&self, end: &Object, leads: bool) -> bool {
        let Some(Sound { base, checked, as_leader }) = &self.sound else { return true };
        let intervals = if leads { LEADER_CHECK_INTERVALS } else { FOLLOWER_CHECK_INTERVALS };
        base.chain != end.chain
            || !self.uploader.progress.is_sound()
            || leads && !as_leader
            || checked.elapsed() > self.uploader.config.interval.saturating_mul(intervals)
    }

    fn check(&mut self, end: &Object, leads: bool) -> Result<(), UploadError> {
        let progress = &self.uploader.progress;
        let had_base = self.sound.take().is_some_and(|sound| sound.base.chain == end.chain);
        match check::chain(&self.uploader, end, had_base)? {
            ChainState::Sound(base) => self.set_sound(base),
            ChainState::NeedsBase { restorable, loss } => {
                progress.set_unsound(&end.chain, restorable);
                if let Some(loss) = loss.filter(|loss| leads && self.loss.as_ref() != Some(loss)) {
                    progress.report_gap(self.loss.insert(loss).clone());
                }
            }
        }
        Ok(())
    }

    fn set_sound(&mut self, base: Object) {
        self.uploader.progress.set_sound(&base.chain);
        let as_leader = self.uploader.source.status.leader.leads();
        self.sound = Some(Sound { base, checked: Instant::now(), as_leader });
        self.loss = None;
    }

    fn is_due(&self) -> bool {
        let Uploader { config, source, .. } = &*self.uploader;
        let Some(Sound { base, .. }) = &self.sound else { return true };
        // A base from the future is as suspect as an old one.
        let age = Duration::from_millis(wall_time_ms().abs_diff(base.end.time_ms));
        age >= config.base_interval && source.status.indices.applied() > base.end.index
    }

    /// `None` if the archived log does not reach the base. That upload reports its own failure.
    fn upload(&mut self, chain: &Chain) -> Result<Option<Object>, UploadError> {
        let Uploader { source, progress, .. } = &*self.uploader;
        let began = Instant::now();
        let view = source.views.latest();
        let base = self.uploader.name(chain, Kind::Base, &view)?;
        let content = self.uploader.prepare(&base, &mut |mut sink: &mut dyn Write| {
            write_field(sink, &source.machines.first().unwrap_or_default())?;
            let blank = blank_token_key().encode_to_vec();
            let replacement = Some((HOST_TABLE, TOKEN_KEY_ROW, &blank[..]));
            snapshot::write_replacing(&view, replacement, &mut sink).map_err(io::Error::other)
        });
        drop(view);
        self.backoff = began.elapsed() * BACKOFF_FACTOR;
        let content = content?;
        loop {
            match progress.end().filter(|end| end.chain == *chain) {
                Some(end) if end.end.index >= base.end.index => break,
                _ if progress.is_stopping() || progress.is_failing(Task::Segments) => {
                    return Ok(None);
                }
                Some(_) if source.status.service.out_of_service().is_none() => {
                    thread::sleep(POLL_INTERVAL)
                }
                _ => return Ok(None),
            }
        }
        self.uploader.put(&base, &content)?;
        tracing::info!(name = %base, took = ?began.elapsed(), "archived a base snapshot");
        self.set_sound(base.clone());
        self.backoff = Duration::ZERO;
        Ok(Some(base))
    }

    fn delete_expired(&self, chain: &Chain) -> Result<(), UploadError> {
        let Uploader { config, store, progress, .. } = &*self.uploader;
        let Some(period) = config.retention else { return Ok(()) };
        let mut archived = ArchivedLog::new(store.list(&chain.cluster, None)?);
        archived.set_empty_damaged();
        let cutoff_ms = archived.cutoff_ms(Retention {
            period,
            base_interval: config.base_interval,
            now_ms: wall_time_ms(),
            idle: progress.idle(),
        });
        let expired = archived.expired(chain, cutoff_ms);
        if expired.is_empty() {
            return Ok(());
        }
        let (bases, segments) =
            expired.split_at(expired.partition_point(|it| it.kind == Kind::Base));
        let has_late_base = segments.iter().any(|it| it.kind == Kind::Base);
        assert!(!has_late_base, "a base would be deleted after its log");
        store.delete(bases)?;
        store.delete(segments)?;
        RarePath::ArchiveExpired.reached();
        tracing::info!(
            bases = bases.len(),
            segments = segments.len(),
            "deleted expired objects of the archive"
        );
        Ok(())
    }
}
