//! Sends events that are too many, or whose previous values are too large, to be read at once.
//!
//! Each response is built only when the client has taken the one before, and within the member's memory for
//! responses. A response ends between two revisions once it is large, and inside a revision only if the watcher
//! has asked for fragments. If one revision does not fit, the watcher ends as compacted: etcd's clients, and
//! Kubernetes, then read the keys again.
//!
//! Invariants:
//! - A stream that waits for memory holds no event that storage has too.
//! - A client that does not read cannot keep memory that another response waits for: its stream is aborted. It
//!   loses no event, because it resumes from its last revision.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::WatchEvent;
use instar_metrics::metrics;
use instar_node::scheduler::with_claim;
use instar_node::watch::{StoredEvents, StoredPart, WatchStream};
use instar_runtime::{Claim, EVENTS_CLAIM_FREE_BYTES, Shortage};

use super::rights::WatcherRights;
use super::{Changes, EVENTS, FRAGMENT, PreviousValues, WATCH_ID, check_service, unread_bytes};
use crate::backend::WatchBackend;
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::Responses;
use crate::grpc::wire::{Frame, ResponseHeader, number_bytes, put_number, put_prefix};
use crate::identity::Caller;
use crate::limits;

const TOO_LARGE: &str = "instar: the events of one revision do not fit in this member's memory; read the \
                         keys again, and watch with fragments or without previous values";
const NO_MEMORY: &str =
    "instar: slow clients hold this member's memory for responses; read the keys again";

/// The events that are still to be sent. A clone is a position in them.
#[derive(Clone)]
pub(super) struct Source {
    part: Arc<[Arc<WatchEvent>]>,
    /// The number of the next event, counted from the start of `part`.
    at: usize,
    /// Reads `part` again, and all later parts. `None` if the events are only in memory.
    from_part: Option<StoredEvents>,
    later_parts: Option<StoredEvents>,
}

impl Source {
    /// `stored` has the same events.
    pub(super) fn in_memory(part: Arc<[Arc<WatchEvent>]>, stored: Option<StoredEvents>) -> Self {
        Self { part, at: 0, from_part: stored, later_parts: None }
    }

    pub(super) fn stored(events: StoredEvents) -> Self {
        Self { part: Arc::default(), at: 0, from_part: None, later_parts: Some(events) }
    }

    /// Drops the events that can be read again.
    fn release(&mut self) {
        if let Some(stored) = self.from_part.take() {
            (self.part, self.later_parts) = (Arc::default(), Some(stored));
        }
    }

    async fn peek(&mut self, backend: &impl WatchBackend) -> Result<Option<Arc<WatchEvent>>, Stop> {
        while self.at >= self.part.len() {
            self.at -= std::mem::take(&mut self.part).len();
            self.from_part.clone_from(&self.later_parts);
            let Some(later) = &mut self.later_parts else { return Ok(None) };
            let failed = |error: String| Stop::Failed(Status::new(Code::Unavailable, error));
            match later.next(backend).await.map_err(|error| failed(error.to_string()))? {
                StoredPart::Events(part) => self.part = part.into(),
                StoredPart::End => self.later_parts = None,
                StoredPart::Compacted(revision) => return Err(Stop::Compacted(revision)),
            }
        }
        Ok(Some(self.part[self.at].clone()))
    }
}

/// Why a response was not built.
enum Stop {
    /// The events of this revision do not fit in the claim.
    Short(i64),
    /// Other responses have kept the memory that this revision needs.
    NoMemory(i64),
    Compacted(i64),
    Failed(Status),
}

/// A response without its header.
#[derive(Default)]
struct Built {
    body: Vec<u8>,
    /// The response's only event, which follows `body`. `None` if `body` is the whole response.
    shared_event: Option<SharedEvent>,
    events: u64,
    last_event: Option<Arc<WatchEvent>>,
}

/// An event that is not copied, so that all watchers of a large value share its memory.
struct SharedEvent {
    event: Arc<WatchEvent>,
    /// The claim of another response with this event. Without one, this response's claim covers the event.
    other_claim: Option<Arc<Claim>>,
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
        self.body.len() + self.shared_event.as_ref().map_or(0, |it| it.event.encoded.len())
    }

    /// The whole response so far, to append to. `None` if the claim cannot grow by a copy of the shared event.
    fn whole_body(&mut self, claim: &Claim) -> Option<&mut Vec<u8>> {
        if let Some(SharedEvent { event, other_claim }) = self.shared_event.take() {
            if other_claim.is_some() && !claim.take(event.encoded.len()) {
                return None;
            }
            self.body.extend_from_slice(&event.encoded);
        }
        Some(&mut self.body)
    }

    /// Adds the first event of `change`. Returns `None` if the claim cannot grow by its size.
    fn add(&mut self, change: Changes<'_>, claim: &Claim) -> Option<()> {
        let event = &change.events[0];
        if self.events == 0 && change.previous(0).is_none() {
            let other_claim = event.claim.lock().upgrade();
            (other_claim.is_some() || claim.take(change.bytes(0))).then_some(())?;
            put_prefix(&mut self.body, EVENTS, change.content_bytes(0));
            self.shared_event = Some(SharedEvent { event: event.clone(), other_claim });
        } else {
            claim.take_for(self.whole_body(claim)?, change.bytes(0)).then_some(())?;
            change.put(0, &mut self.body);
        }
        self.events += 1;
        self.last_event = Some(event.clone());
        Some(())
    }

    fn into_frame(self, header: &ResponseHeader, claim: Arc<Claim>) -> Frame {
        let Some(SharedEvent { event, other_claim }) = self.shared_event else {
            return Frame::response(header, &with_claim(self.body.into(), claim));
        };
        let claim = other_claim.unwrap_or(claim);
        *event.claim.lock() = Arc::downgrade(&claim);
        Frame::in_parts(header, &self.body, &with_claim(Bytes::from_owner(Encoded(event)), claim))
    }
}

pub(super) struct LargeMessage<'a, C> {
    pub(super) service: &'a Service<C>,
    pub(super) caller: Caller<'a>,
    pub(super) stream: &'a WatchStream<'a>,
    pub(super) id: i64,
    /// The revision to put in the response headers.
    pub(super) revision: i64,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
}

impl<C: WatchBackend> LargeMessage<'_, C> {
    /// Returns the key of the last event that it has sent.
    pub(super) async fn send(
        &self,
        mut source: Source,
        rights: &mut WatcherRights<'_, C>,
        previous_values: &mut PreviousValues,
        responses: &mut Responses<'_, '_>,
    ) -> Result<Result<Option<Vec<u8>>, Status>, Disconnected> {
        let mut last_key = None;
        // A claim covers the response. This counts the stream as busy, so that it gets no further large message
        // while the hub's budget is used up.
        self.stream.set_unread(limits::STREAM_QUEUE_BYTES);
        loop {
            let claim = self.service.backend.scheduler().response_memory().claim_for_events();
            let built = self.build_when_possible(&mut source, previous_values, &claim);
            let built = match responses.drive_until(built).await? {
                Ok(built) => built,
                Err(Stop::Short(revision)) => {
                    self.stream.end_as_compacted(self.id, revision.saturating_add(1), TOO_LARGE);
                    break;
                }
                Err(Stop::NoMemory(revision)) => {
                    self.stream.end_as_compacted(self.id, revision.saturating_add(1), NO_MEMORY);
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
            let Some(last_event) = &built.last_event else { break };
            last_key = Some(last_event.key().to_vec());
            metrics().watches.events.inc_by(built.events);
            let header = self.service.header(self.revision as u64);
            self.send_frame(built.into_frame(&header, claim), responses).await?;
        }
        self.stream.set_unread(unread_bytes(responses));
        Ok(Ok(last_key))
    }

    async fn send_frame(
        &self,
        frame: Frame,
        responses: &mut Responses<'_, '_>,
    ) -> Result<(), Disconnected> {
        if frame.bytes() <= EVENTS_CLAIM_FREE_BYTES {
            return responses.send(frame).await;
        }
        let memory = self.service.backend.scheduler().response_memory();
        let mut refusals = memory.refusals();
        let should_end = |stalled| {
            let is_wanted = std::mem::replace(&mut refusals, memory.refusals()) != refusals;
            let should_end = is_wanted && stalled >= limits::WATCH_SEND_STALL;
            if should_end {
                tracing::warn!(
                    remote = self.remote(),
                    "aborted a watch stream whose client does not read, because other responses need its memory"
                );
            }
            should_end
        };
        responses.send_large(frame, should_end).await
    }

    fn remote(&self) -> Option<String> {
        self.caller.address().map(|address| address.to_string())
    }

    /// Waits while other responses hold the memory.
    async fn build_when_possible(
        &self,
        source: &mut Source,
        previous_values: &mut PreviousValues,
        claim: &Claim,
    ) -> Result<Built, Stop> {
        let mut start = source.clone();
        loop {
            let built = self.build(source, previous_values, claim).await;
            let Some(shortage) = claim.end_attempt() else { return built };
            start.release();
            *source = start.clone();
            if self.service.backend.scheduler().wait_for_memory(claim, shortage).await.is_err() {
                let (why, stop) = match built {
                    Err(Stop::Short(revision)) if shortage != Shortage::TooLarge => {
                        ("finds no memory", Err(Stop::NoMemory(revision)))
                    }
                    other => ("is too large", other),
                };
                tracing::warn!(
                    revision = self.revision,
                    remote = self.remote(),
                    "cancelled a watcher whose response {why}; give this member more memory"
                );
                return stop;
            }
        }
    }

    async fn build(
        &self,
        source: &mut Source,
        previous_values: &mut PreviousValues,
        claim: &Claim,
    ) -> Result<Built, Stop> {
        let backend = &*self.service.backend;
        let mut built = Built::default();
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
                    let short = Stop::Short(last.revision);
                    put_number(built.whole_body(claim).ok_or(short)?, FRAGMENT, 1);
                }
                break;
            }
            built.add(change, claim).ok_or(Stop::Short(event.revision))?;
            source.at += 1;
        }
        check_service(self.service).map_err(Stop::Failed)?;
        Ok(built)
    }
}
