//! Sends events that are too many, or whose previous values are too large, to be read at once.
//!
//! Each response is built only when the client has taken the one before, and within the member's memory for
//! responses. A response ends between two revisions once it is large, and inside a revision only if the watcher
//! has asked for fragments. If one revision does not fit, the watcher ends as compacted: etcd's clients, and
//! Kubernetes, then read the keys again.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_metrics::metrics;
use instar_node::scheduler::with_claim;
use instar_node::watch::{StoredEvents, StoredPart, WatchStream};
use instar_runtime::{Claim, Shortage};

use super::rights::WatcherRights;
use super::{Changes, EVENTS, FRAGMENT, PreviousValues, WATCH_ID, check_service};
use crate::backend::WatchBackend;
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::Responses;
use crate::grpc::wire::{Frame, ResponseHeader, number_bytes, put_number, put_prefix};

const TOO_LARGE: &str = "instar: the events of one revision do not fit in this member's memory; read the \
                         keys again, and watch with fragments or without previous values";

/// The events that are still to be sent. A clone is a position in them.
#[derive(Clone)]
pub(super) struct Source {
    part: Arc<[Arc<WatchEvent>]>,
    at: usize,
    later_parts: Option<StoredEvents>,
}

impl Source {
    pub(super) fn in_memory(part: Arc<[Arc<WatchEvent>]>) -> Self {
        Self { part, at: 0, later_parts: None }
    }

    pub(super) fn stored(events: StoredEvents) -> Self {
        Self { part: Arc::default(), at: 0, later_parts: Some(events) }
    }

    async fn peek(&mut self, backend: &impl WatchBackend) -> Result<Option<Arc<WatchEvent>>, Stop> {
        if self.at == self.part.len()
            && let Some(later) = &mut self.later_parts
        {
            let failed = |error: String| Stop::Failed(Status::new(Code::Unavailable, error));
            match later.next(backend).await.map_err(|error| failed(error.to_string()))? {
                StoredPart::Events(part) => (self.part, self.at) = (part.into(), 0),
                StoredPart::End => self.later_parts = None,
                StoredPart::Compacted(revision) => return Err(Stop::Compacted(revision)),
            }
        }
        Ok(self.part.get(self.at).cloned())
    }
}

/// Why a response was not built.
enum Stop {
    /// There is no memory for the events of this revision.
    Short(i64),
    Compacted(i64),
    Failed(Status),
}

/// A response without its header.
struct Built {
    body: Vec<u8>,
    /// The response's only event, which follows `body`. It is not copied, so that all watchers of a large value
    /// share its memory. `None` if `body` is the whole response.
    shared_event: Option<Bytes>,
    events: u64,
    last_event: Option<Arc<WatchEvent>>,
}

/// Lends the encoding of an event to `Bytes`.
struct Encoded(Arc<WatchEvent>);

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.0.encoded
    }
}

impl Built {
    fn bytes(&self) -> usize {
        self.body.len() + self.shared_event.as_ref().map_or(0, Bytes::len)
    }

    /// The whole response so far, to append to.
    fn whole_body(&mut self) -> &mut Vec<u8> {
        if let Some(event) = self.shared_event.take() {
            self.body.extend_from_slice(&event);
        }
        &mut self.body
    }

    /// Adds the first event of `change`. Returns false if the claim cannot grow by its size.
    fn add(&mut self, change: Changes<'_>, claim: &Claim) -> bool {
        if self.events == 0 && change.previous(0).is_none() {
            if !claim.take(change.bytes(0)) {
                return false;
            }
            put_prefix(&mut self.body, EVENTS, change.content_bytes(0));
            self.shared_event = Some(Bytes::from_owner(Encoded(change.events[0].clone())));
        } else {
            if !claim.take_for(self.whole_body(), change.bytes(0)) {
                return false;
            }
            change.put(0, &mut self.body);
        }
        self.events += 1;
        self.last_event = Some(change.events[0].clone());
        true
    }

    fn into_frame(self, header: &ResponseHeader, claim: Arc<Claim>) -> Frame {
        match self.shared_event {
            Some(event) => Frame::in_parts(header, &self.body, &with_claim(event, claim)),
            None => Frame::response(header, &with_claim(self.body.into(), claim)),
        }
    }
}

pub(super) struct LargeMessage<'a, C> {
    pub(super) service: &'a Service<C>,
    pub(super) stream: &'a WatchStream<'a>,
    pub(super) id: i64,
    /// The revision to put in the response headers.
    pub(super) revision: i64,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
}

impl<C: WatchBackend> LargeMessage<'_, C> {
    /// Returns the last event that it has sent.
    pub(super) async fn send(
        &self,
        mut source: Source,
        rights: &mut WatcherRights<'_, C>,
        previous_values: &mut PreviousValues,
        responses: &mut Responses<'_, '_>,
    ) -> Result<Result<Option<Arc<WatchEvent>>, Status>, Disconnected> {
        let mut last_event = None;
        loop {
            let claim = self.service.backend.scheduler().response_memory().claim();
            let built = self.build_when_possible(&mut source, previous_values, &claim);
            let built = match responses.drive_until(built).await? {
                Ok(built) => built,
                Err(Stop::Short(revision)) => {
                    self.stream.end_as_compacted(self.id, revision.saturating_add(1), TOO_LARGE);
                    break;
                }
                Err(Stop::Compacted(revision)) => {
                    self.stream.end_as_compacted(self.id, revision, "");
                    break;
                }
                Err(Stop::Failed(status)) => return Ok(Err(status)),
            };
            if let Err(status) = rights.check().await {
                return Ok(Err(status));
            }
            if !self.stream.has_watcher(self.id) {
                // Its later events must not follow a gap.
                self.stream.withdraw(&[self.id].into(), "");
                break;
            }
            if built.last_event.is_none() {
                break;
            }
            metrics().watches.events.inc_by(built.events);
            last_event.clone_from(&built.last_event);
            let header = self.service.header(self.revision as u64);
            responses.send(built.into_frame(&header, claim)).await?;
        }
        Ok(Ok(last_event))
    }

    /// Waits while other responses hold the memory.
    async fn build_when_possible(
        &self,
        source: &mut Source,
        previous_values: &mut PreviousValues,
        claim: &Claim,
    ) -> Result<Built, Stop> {
        let start = source.clone();
        loop {
            let built = self.build(source, previous_values, claim).await;
            let Some(shortage) = claim.end_attempt() else { return built };
            if self.service.backend.scheduler().wait_for_memory(claim, shortage).await.is_err() {
                let why =
                    if shortage == Shortage::TooLarge { "is too large" } else { "finds no memory" };
                tracing::warn!(
                    revision = self.revision,
                    "cancelled a watcher whose response {why}"
                );
                return built;
            }
            *source = start.clone();
        }
    }

    async fn build(
        &self,
        source: &mut Source,
        previous_values: &mut PreviousValues,
        claim: &Claim,
    ) -> Result<Built, Stop> {
        let backend = &*self.service.backend;
        let mut built = Built { body: Vec::new(), shared_event: None, events: 0, last_event: None };
        put_number(&mut built.body, WATCH_ID, self.id as u64);
        let overhead =
            self.service.header(self.revision as u64).bytes() + number_bytes(FRAGMENT, 1);
        while let Some(event) = source.peek(backend).await? {
            let previous = if self.prev_kv {
                previous_values.of_one(&event, |event| backend.previous(event)).await
            } else {
                None
            };
            let change = Changes { events: std::slice::from_ref(&event), previous: &[previous] };
            if let Some(last) = &built.last_event
                && overhead + built.bytes() + change.bytes(0) >= self.service.max_message_bytes()
                && (self.fragment || last.revision != event.revision)
            {
                if self.fragment {
                    put_number(built.whole_body(), FRAGMENT, 1);
                }
                break;
            }
            if !built.add(change, claim) {
                return Err(Stop::Short(event.revision));
            }
            source.at += 1;
        }
        check_service(self.service).map_err(Stop::Failed)?;
        Ok(built)
    }
}
