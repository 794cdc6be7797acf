//! An API server's prefix watch on one resource.
//!
//! Revisions must increase, and no event may follow a progress notification that covers it. After
//! the last write, the revisions received must be exactly those that were acknowledged.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use proto::mvccpb::event::EventType;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::objects::stamp_of;
use super::resource::{Resource, Tally};
use crate::grpc::{Api, Stream, framed};
use crate::message::{get, open_watch, prefix_range};
use crate::meter::Histogram;

/// The least time between two progress requests of one watch. All GETs that wait share them.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a watcher may take to reach a revision.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Watcher {
    resource: Rc<Resource>,
    has_prev_kv: bool,
    /// The revisions written before the watch began, and those received since.
    received: Cell<Tally>,
    /// The revision up to which all events have arrived.
    revision: watch::Sender<i64>,
    /// The highest revision that a GET has waited for.
    wanted: watch::Sender<i64>,
}

impl Watcher {
    /// Watches from after `revision`, which must include every write so far.
    pub async fn open(
        api: &Api,
        resource: &Rc<Resource>,
        has_prev_kv: bool,
        revision: i64,
    ) -> Result<(Rc<Self>, Stream)> {
        let pb::RangeRequest { key, range_end, .. } = prefix_range(resource.objects.prefix);
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            prev_kv: has_prev_kv,
            progress_notify: true,
            ..Default::default()
        };
        let stream = open_watch(api, create).await?;
        let watcher = Self {
            resource: resource.clone(),
            has_prev_kv,
            received: resource.written.clone(),
            revision: watch::Sender::new(revision),
            wanted: watch::Sender::new(0),
        };
        Ok((Rc::new(watcher), stream))
    }

    /// Receives events, and records each one's delay since its write was due. Returns only errors.
    pub async fn run(&self, mut stream: Stream, delays: &RefCell<Histogram>) -> Result<()> {
        let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        let progress = framed(&pb::WatchRequest { request_union });
        let mut allowed_at = Instant::now();
        loop {
            tokio::select! {
                message = stream.next() => {
                    self.accept(&message?, &mut delays.borrow_mut())?;
                }
                due = self.progress_due(allowed_at) => {
                    due?;
                    stream.send(progress.clone())?;
                    allowed_at = Instant::now() + PROGRESS_INTERVAL;
                }
            }
        }
    }

    /// Returns when a GET waits for this watcher, but not before `allowed_at`.
    async fn progress_due(&self, allowed_at: Instant) -> Result<()> {
        let reached = *self.revision.borrow();
        self.wanted.subscribe().wait_for(|&wanted| wanted > reached).await?;
        if allowed_at > Instant::now() {
            sleep_until(allowed_at).await;
        }
        Ok(())
    }

    fn accept(&self, response: &pb::WatchResponse, delays: &mut Histogram) -> Result<()> {
        if response.canceled {
            let (reason, compacted) = (&response.cancel_reason, response.compact_revision);
            return Err(self.error(&format!("was cancelled: {reason:?}, compacted {compacted}")));
        }
        let mut revision = *self.revision.borrow();
        if response.events.is_empty() {
            revision = revision.max(response.header.as_ref().map_or(0, |it| it.revision));
        }
        for event in &response.events {
            let invalid = || self.error("received an invalid event");
            let row = event.kv.as_ref().ok_or_else(invalid)?;
            if row.mod_revision <= revision {
                return Err(self.error(&format!("received {} after {revision}", row.mod_revision)));
            }
            let previous = event.prev_kv.as_ref().map(|previous| previous.version);
            let is_right = if event.r#type() == EventType::Delete {
                previous.is_some() == self.has_prev_kv
            } else {
                delays.record_since(stamp_of(&row.value).ok_or_else(invalid)?);
                previous == (self.has_prev_kv && row.version > 1).then_some(row.version - 1)
            };
            if !is_right {
                return Err(self.error(&format!("has a wrong prev_kv at {}", row.mod_revision)));
            }
            revision = row.mod_revision;
            self.received.set(self.received.get().with(revision));
        }
        self.revision.send_replace(revision);
        Ok(())
    }

    /// The first half of a GET: a linearizable read of a key that does not exist.
    pub async fn read_revision(&self, api: &Api) -> Result<i64> {
        let (prefix, least) = (self.resource.objects.prefix, self.resource.last_revision.get());
        let response = api.range(&get(prefix.into())).await?;
        let revision = response.header.unwrap_or_default().revision;
        ensure!(
            response.count == 0 && revision >= least,
            "a read of {prefix} found {} keys at revision {revision}, after a write at {least}",
            response.count
        );
        Ok(revision)
    }

    /// The second half of a GET: requests progress until the watcher has reached `revision`.
    pub async fn reach(&self, revision: i64) -> Result<()> {
        self.wanted.send_modify(|wanted| *wanted = revision.max(*wanted));
        let mut changes = self.revision.subscribe();
        let reached = timeout(DELIVERY_TIMEOUT, changes.wait_for(|&at| at >= revision)).await;
        reached.map_err(|_| self.error(&format!("did not reach revision {revision}")))??;
        Ok(())
    }

    /// Waits for the events of all acknowledged writes. No write may be in flight.
    pub async fn check_complete(&self) -> Result<()> {
        let (written, mut changes) = (self.resource.written.get(), self.revision.subscribe());
        let arrived = changes.wait_for(|_| self.received.get().count >= written.count);
        // After a timeout, the tallies differ.
        drop(timeout(DELIVERY_TIMEOUT, arrived).await);
        match self.received.get() {
            received if received == written => Ok(()),
            received => Err(self.error(&format!("received {received:?} of {written:?}"))),
        }
    }

    fn error(&self, what: &str) -> anyhow::Error {
        anyhow!("a watch of {} {what}", self.resource.objects.prefix)
    }
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::{Event, KeyValue};

    use super::super::objects::{Content, Objects};
    use super::*;

    #[test]
    fn repeated_late_and_incomplete_events_are_rejected() {
        let resource = Resource::new(Objects::new("/pods/", 100..=100, Content::Random));
        let value = resource.objects.value(0, 0);
        let watcher = Watcher {
            resource,
            has_prev_kv: true,
            received: Cell::default(),
            revision: watch::Sender::new(1),
            wanted: watch::Sender::new(0),
        };
        let accepts = |response| watcher.accept(&response, &mut Histogram::default()).is_ok();
        let put = |mod_revision, version| {
            let row =
                KeyValue { mod_revision, version, value: value.clone(), ..Default::default() };
            let events = vec![Event { kv: Some(row), ..Default::default() }];
            pb::WatchResponse { events, ..Default::default() }
        };
        assert!(accepts(put(2, 1)));
        assert!(!accepts(put(2, 1)), "a duplicate");
        assert!(!accepts(put(3, 2)), "an update without its prev_kv");
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        assert!(accepts(pb::WatchResponse { header, ..Default::default() }));
        assert!(!accepts(put(9, 1)), "an event that the progress notification covered");
        assert_eq!(watcher.received.get(), Tally::default().with(2));
    }
}
