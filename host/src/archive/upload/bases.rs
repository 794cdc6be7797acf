//! Looks up the last base of the current chain. On the leader, uploads the next one when it is due,
//! and deletes expired objects.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_archive::envelope::write_field;
use instar_archive::{Catalog, Chain, Kind, Object};
use instar_env::{RarePath, thread};
use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use instar_storage::snapshot;
use prost::Message;

use super::progress::Task;
use super::source::{BACKOFF_FACTOR, UploadError, Uploader, blank_token_key};
use crate::raft::clock::wall_time_ms;

/// How often, in archive intervals, a member checks that the base still exists.
const LOOKUP_INTERVALS: u32 = 60;
/// The longest time between two deletions of expired objects. Each lists the cluster's objects.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
/// How often it checks for the first segment of a chain, or for the one that reaches a base.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct Bases {
    uploader: Arc<Uploader>,
    /// The chain's last base, and when it was looked up.
    last: Option<(Object, Instant)>,
    expired: Option<Instant>,
    backoff: Duration,
}

impl Bases {
    pub fn new(uploader: Arc<Uploader>) -> Self {
        Self { uploader, last: None, expired: None, backoff: Duration::ZERO }
    }

    /// The time until the next step.
    pub fn pause(&self) -> Duration {
        match self.uploader.progress.end() {
            None => POLL_INTERVAL,
            Some(_) => self.uploader.config.interval.max(self.backoff),
        }
    }

    pub fn step(&mut self) -> Result<(), UploadError> {
        let uploader = self.uploader.clone();
        let Uploader { config, source, progress, .. } = &*uploader;
        self.backoff = Duration::ZERO;
        let Some(Object { chain, .. }) = progress.end() else { return Ok(()) };
        let lookup_interval = config.interval.saturating_mul(LOOKUP_INTERVALS);
        self.last.take_if(|(base, at)| base.chain != chain || at.elapsed() > lookup_interval);
        // Another leader may have uploaded the base that is due.
        if self.last.is_none() || self.is_due() {
            let bases = uploader.store.list(&format!("{chain}/base"), None)?;
            let last = bases.into_iter().max_by_key(|base| base.end.index);
            self.last = last.map(|base| (base, Instant::now()));
            progress.set_has_base(&chain, self.last.is_some());
        }
        // Expiry follows even if the upload fails, because it may make the room that is missing.
        let is_due = self.is_due() && !progress.is_failing(Task::Segments);
        let uploaded = if is_due { self.upload(&chain) } else { Ok(()) };
        let interval = config.base_interval.min(EXPIRY_INTERVAL);
        if source.status.leader.leads() && self.expired.is_none_or(|at| at.elapsed() >= interval) {
            self.expired = Some(Instant::now());
            progress.report(Task::Retention, self.delete_expired(&chain));
        }
        uploaded
    }

    fn is_due(&self) -> bool {
        let Uploader { config, source, .. } = &*self.uploader;
        // A base from the future is as suspect as an old one.
        let is_outdated = |(base, _): &(Object, Instant)| {
            Duration::from_millis(wall_time_ms().abs_diff(base.end.time_ms)) >= config.base_interval
                && source.status.indices.applied() > base.end.index
        };
        source.status.leader.leads() && self.last.as_ref().is_none_or(is_outdated)
    }

    fn upload(&mut self, chain: &Chain) -> Result<(), UploadError> {
        let Uploader { source, progress, .. } = &*self.uploader;
        let began = Instant::now();
        let view = source.views.latest();
        let base = self.uploader.name(chain, Kind::Base, view.applied_state());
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
                // The log's upload reports its own failure.
                _ if progress.is_stopping() || progress.is_failing(Task::Segments) => return Ok(()),
                Some(_) if source.status.service.out_of_service().is_none() => {
                    thread::sleep(POLL_INTERVAL)
                }
                _ => return Ok(()),
            }
        }
        self.uploader.put(&base, &content)?;
        tracing::info!(name = %base, took = ?began.elapsed(), "archived a base snapshot");
        progress.set_has_base(chain, true);
        self.last = Some((base, Instant::now()));
        self.backoff = Duration::ZERO;
        Ok(())
    }

    fn delete_expired(&self, chain: &Chain) -> Result<(), UploadError> {
        let Uploader { config, store, .. } = &*self.uploader;
        let Some(retention) = config.retention else { return Ok(()) };
        let catalog = Catalog::new(store.list(&chain.cluster, None)?, "");
        let cutoff_ms = wall_time_ms().saturating_sub(retention.as_millis() as u64);
        let expired = catalog.expired(chain, cutoff_ms);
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
