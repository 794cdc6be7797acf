//! An API server's prefix watch on one resource.
//!
//! Revisions must increase, and no event may follow a progress notification that covers it. After
//! the last write, the revisions received must be exactly those that were acknowledged.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use proto::mvccpb::event::EventType;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::objects::stamp_of;
use super::resource::{Resource, Tally};
use crate::grpc::{Api, Stream, framed};
use crate::message::{open_watch, prefix_range};
use crate::meter::Histogram;

/// How often an API server repeats a progress request while a read waits for it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long after the last write a watcher may take to receive it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Watcher {
    resource: Rc<Resource>,
    has_prev_kv: bool,
    /// The revisions written before the watch began, and those received since.
    received: Cell<Tally>,
    /// The revision up to which all events have arrived.
    revision: watch::Sender<i64>,
    progress_wanted: Notify,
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
            progress_wanted: Notify::new(),
        };
        Ok((Rc::new(watcher), stream))
    }

    /// Receives events, and records each one's delay since its write was due. Returns only errors.
    pub async fn run(&self, mut stream: Stream, delays: &RefCell<Histogram>) -> Result<()> {
        let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        let progress = framed(&pb::WatchRequest { request_union });
        loop {
            tokio::select! {
                message = stream.next() => {
                    self.accept(&message?, &mut delays.borrow_mut())?;
                }
                () = self.progress_wanted.notified() => stream.send(progress.clone())?,
            }
        }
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

    /// Requests progress until the watcher has reached `revision`, as a consistent read from an API
    /// server's cache does.
    pub async fn reach(&self, revision: i64) {
        let mut changes = self.revision.subscribe();
        while *self.revision.borrow() < revision {
            self.progress_wanted.notify_one();
            // After a timeout, the loop asks again.
            drop(timeout(PROGRESS_INTERVAL, changes.wait_for(|&at| at >= revision)).await);
        }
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
            progress_wanted: Notify::new(),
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
