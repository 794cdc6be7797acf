//! The Watch service: many watchers multiplexed on one stream.

mod large;
mod rights;

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::FutureExt;
use instar_apply::WatchEvent;
use instar_env::panics;
use instar_metrics::metrics;
use instar_node::watch::{Shortcut, WatchMessage, WatchRequest, WatchStream};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::instar::kv::KeyRange;
use proto::instar::kv::auth_check::Right;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use self::large::{LargeMessage, Source};
use self::rights::WatcherRights;
use super::live::{self, LiveQueries};
use super::{interruption, mount};
use crate::access::{CallAccess, Generation};
use crate::accounting::{self, Ended};
use crate::admission;
use crate::backend::{ProcedureBackend, RequestError, WatchBackend};
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode_streamed;
use crate::grpc::direct_send::DirectSender;
use crate::grpc::method::{Method, WATCH};
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::{Frame, ResponseHeader, field_bytes, number_bytes, put_number, put_prefix};
use crate::identity::{self, Caller};
use crate::limits;

/// The ID reported for a watcher that was not created (etcd's InvalidWatchID).
const NO_WATCHER: i64 = -1;
/// The key that an empty key stands for.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);
/// Fields of a WatchResponse.
const WATCH_ID: u32 = 2;
const FRAGMENT: u32 = 7;
const EVENTS: u32 = 11;
/// `prev_kv` of an Event.
const EVENT_PREV_KV: u32 = 3;
/// The number of previous values to look up before yielding to the runtime: about 0.5 ms of work.
const LOOKUPS_PER_YIELD: usize = 64;

/// Serves a stream until the client cancels it. After a half-close, the client still receives
/// events.
pub(crate) async fn serve<C: WatchBackend + ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let stream = service.backend.watches().open();
    let live = LiveQueries::new(service, caller, &stream);
    tokio::select! {
        biased;
        ended = serve_requests(service, caller, &stream, &live, requests, responses) => ended,
        never = live.run() => never,
    }
}

async fn serve_requests<C: WatchBackend + ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    stream: &WatchStream<'_>,
    live: &LiveQueries<'_, C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let mut progress_due = ticks(with_jitter(service.settings.grpc.watch_progress_notify_interval));
    let mut is_open = true;
    let mut wants_progress = false;
    let mut lookups = PreviousValues::default();
    let mut recorded_bytes = 0;
    let mut rights = WatcherRights::new(&*service.backend, caller, stream);
    loop {
        let has_room = responses.has_room();
        tokio::select! {
            // Most wake-ups are for events, so send those first. Further events need another
            // wake-up, so the other branches do not starve.
            biased;
            () = stream.ready(), if has_room => {}
            () = rights.changed() => {}
            room = responses.drive() => room?,
            request = requests.next(), if is_open && has_room && stream.has_room() => match request {
                Ok(Some(message)) => match decode_streamed(&message) {
                    Ok(request) => {
                        // Boxed, because requests are rare on a watch stream.
                        let handled = Box::pin(async {
                            // The events of a cancelled watcher could not be checked later.
                            rights.check().await?;
                            handle(service, caller, stream, live, request, message).await;
                            Ok(())
                        });
                        if let Err(status) = responses.drive_until(handled).await? {
                            return Ok(Err(status));
                        }
                        if stream.wants_progress() != wants_progress {
                            wants_progress = !wants_progress;
                            progress_due.reset();
                        }
                        // A client may have thousands of requests in flight.
                        tokio::task::coop::consume_budget().await;
                    }
                    Err(status) => return Ok(Err(status)),
                },
                Ok(None) => is_open = false,
                Err(status) => return Ok(Err(status)),
            },
            _ = progress_due.tick(), if wants_progress => stream.notify_progress(),
        }
        if !has_room {
            stream.set_unread(unread_bytes(responses));
        }
        let sent = send_queued(service, caller, &mut rights, stream, live, &mut lookups, responses);
        let last_key = match sent.await? {
            Ok(last_key) => last_key,
            Err(status) => return Ok(Err(status)),
        };
        // This includes what the hub has sent directly since the last event that came here.
        if let Some(key) = last_key {
            let before = std::mem::replace(&mut recorded_bytes, responses.sent_bytes());
            record_events(service, caller, &key, recorded_bytes - before);
        }
        if !responses.has_room() {
            stream.set_unread(unread_bytes(responses));
        } else if let Some(sender) = responses.direct_sender() {
            stream.set_shortcut(Box::new(Direct::new(service, rights.checked(), sender)));
        }
    }
}

fn record_events<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    key: &[u8],
    bytes: usize,
) {
    let mount = service.backend.mount_of(key);
    let shown = mount.map_or(key, |mount| mount::without_options(key, &mount));
    accounting::record_events(service, caller, shown, bytes);
}

/// Sends the stream's messages while the client has room. Returns the key of the last event among them.
async fn send_queued<C: WatchBackend + ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    rights: &mut WatcherRights<'_, C>,
    stream: &WatchStream<'_>,
    live: &LiveQueries<'_, C>,
    previous_values: &mut PreviousValues,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<Option<Vec<u8>>, Status>, Disconnected> {
    let mut last_key = None;
    loop {
        if let Err(status) = rights.check().await {
            return Ok(Err(status));
        }
        let Some(message) = responses.has_room().then(|| stream.pop()).flatten() else { break };
        let mut previous = Vec::new();
        if let WatchMessage::Compacted { id, .. } = message {
            stream.release_compacted(id);
        }
        if let WatchMessage::Mounted { watcher, key } = &message {
            live.convert(*watcher, key.clone());
        }
        let mut is_small = false;
        if let WatchMessage::Events { events, prev_kv, .. } = &message {
            last_key = events.last().map(|event| event.key().to_vec());
            let bytes = events.iter().map(|event| event.encoded.len()).sum();
            let room = stream
                .share_bytes()
                .clamp(limits::STREAM_QUEUE_BYTES, limits::WATCH_SMALL_RESPONSE_BYTES)
                .checked_sub(bytes);
            is_small = room.is_some();
            if let Some(room) = room.filter(|_| *prev_kv) {
                let found =
                    previous_values.of(events, room, |event| service.backend.previous(event));
                (is_small, previous) = found.await.map_or((false, previous), |found| (true, found));
                if let Err(status) = check_service(service) {
                    return Ok(Err(status));
                }
            }
        }
        let (id, revision, source, prev_kv, fragment) = match message {
            WatchMessage::Events { id, watcher, revision, events, prev_kv, fragment }
                if !is_small =>
            {
                let stored = stream.locate(watcher, &events);
                (id, revision, Source::in_memory(events, stored), prev_kv, fragment)
            }
            WatchMessage::Stored { id, revision, events, prev_kv, fragment } => {
                (id, revision, Source::stored(*events), prev_kv, fragment)
            }
            message => {
                send(service, message, &previous, responses);
                continue;
            }
        };
        let message = LargeMessage { service, caller, stream, id, revision, prev_kv, fragment };
        // Boxed, because it is rare and would enlarge every stream's future.
        match Box::pin(message.send(source, rights, previous_values, responses)).await? {
            Ok(last) => last_key = last.or(last_key),
            Err(status) => return Ok(Err(status)),
        }
    }
    Ok(Ok(last_key))
}

/// Call it after looking up previous values: one on a damaged page must not look like one that never existed.
fn check_service<C: WatchBackend>(service: &Service<C>) -> Result<(), Status> {
    interruption::out_of_service(service).now_or_never().map_or(Ok(()), |error| Err(error.into()))
}

/// Lets the hub send events without waking the stream's task.
struct Direct<C> {
    sender: DirectSender,
    backend: Arc<C>,
    /// The revision and the term are set per message.
    header: ResponseHeader,
    /// The stream's access, and the generation at which its watchers were checked.
    checked: (Arc<CallAccess>, Generation),
}

impl<C: WatchBackend> Direct<C> {
    fn new(
        service: &Service<C>,
        checked: (Arc<CallAccess>, Generation),
        sender: DirectSender,
    ) -> Self {
        Direct { sender, backend: service.backend.clone(), header: service.header(0), checked }
    }
}

impl<C: WatchBackend> Shortcut for Direct<C> {
    fn send(&mut self, message: &WatchMessage) -> bool {
        // A response that needs fragments exceeds the direct-send limit.
        let WatchMessage::Events { id, revision, events, prev_kv, .. } = message else {
            return false;
        };
        let (access, checked) = &self.checked;
        if !access.check(&*self.backend).is_ok_and(|generation| generation == *checked) {
            return false;
        }
        // The stream's task makes several lookups, and finds out why one has failed.
        let previous = match &events[..] {
            _ if !prev_kv => None,
            [event] if event.is_create => None,
            [event] => match self.backend.previous(event) {
                None => return false,
                value => value,
            },
            _ => return false,
        };
        let changes = Changes { events, previous: &[previous] };
        let bytes: usize = (0..events.len()).map(|number| changes.content_bytes(number)).sum();
        if bytes > self.sender.left_bytes() {
            return false;
        }
        let raft_term = self.backend.raft_term();
        let header = ResponseHeader { revision: *revision as u64, raft_term, ..self.header };
        let frame = changes.response(&header, *id as u64);
        // After one panic on a connection, h2 panics for every user of that connection.
        let is_sent = panics::contained(|| self.sender.send(frame)) == Some(true);
        if is_sent {
            metrics().watches.events.inc_by(events.len() as u64);
        }
        is_sent
    }
}

/// Looks up the values that keys had before events.
#[derive(Default)]
struct PreviousValues {
    /// The number of lookups so far.
    looked_up: usize,
}

impl PreviousValues {
    /// Returns the KeyValue before each event, or `None` once they exceed `room` bytes.
    async fn of(
        &mut self,
        events: &[Arc<WatchEvent>],
        mut room: usize,
        previous: impl Fn(&WatchEvent) -> Option<Bytes>,
    ) -> Option<Vec<Option<Bytes>>> {
        let mut found = Vec::with_capacity(events.len());
        for event in events {
            let value = self.of_one(event, &previous).await;
            room = room.checked_sub(value.as_ref().map_or(0, Bytes::len))?;
            found.push(value);
        }
        Some(found)
    }

    /// Each value may take a read, and one deletion may have 100,000 events, so this yields regularly.
    async fn of_one(
        &mut self,
        event: &WatchEvent,
        previous: impl Fn(&WatchEvent) -> Option<Bytes>,
    ) -> Option<Bytes> {
        if event.is_create {
            return None;
        }
        if !event.has_cached_previous() {
            self.looked_up += 1;
            if self.looked_up.is_multiple_of(LOOKUPS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        previous(event)
    }
}

/// The queued bytes if the queue is full, otherwise 0.
fn unread_bytes(responses: &Responses<'_, '_>) -> usize {
    if responses.has_room() { 0 } else { responses.queued_bytes() }
}

fn ticks(period: Duration) -> tokio::time::Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Adds up to 10 %, so that streams that started together are not notified together.
fn with_jitter(interval: Duration) -> Duration {
    interval + interval.mul_f64(rand::random_range(0.0..0.1))
}

fn watch_request(create: pb::WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        id: create.watch_id,
        no_put: create.filters.contains(&FilterType::Noput.into()),
        no_delete: create.filters.contains(&FilterType::Nodelete.into()),
        key: create.key,
        range_end: create.range_end,
        start_revision: create.start_revision,
        prev_kv: create.prev_kv,
        fragment: create.fragment,
        progress_notify: create.progress_notify,
        ..WatchRequest::default()
    }
}

/// Creates a watcher or rejects the request, and records the request.
async fn create<C: WatchBackend + ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    stream: &WatchStream<'_>,
    live: &LiveQueries<'_, C>,
    mut request: WatchRequest,
    mut message: Bytes,
) {
    let started = std::time::Instant::now();
    let mount = live::mount_of(service, &request);
    let mut key = if request.key.is_empty() { FIRST_KEY } else { request.key.clone() };
    if let Some(mount) = &mount {
        // As for a get, the query's argument needs no permission, and stays out of the logs.
        key = key.slice_ref(mount::without_options(&key, mount));
        let create = pb::WatchCreateRequest { key: key.clone(), ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        message = pb::WatchRequest { request_union }.encode_to_vec().into();
    } else if request.start_revision < 0 {
        // The watch hub rejects a negative revision.
        stream.create(&request);
        return;
    }
    let right = Right::Read(KeyRange { key, range_end: request.range_end.clone() });
    let checked = identity::require_for_watcher(service, caller, &right).await;
    let checked = checked.and_then(|principal| {
        admission::admit_watcher(&principal, &mut request)?;
        Ok(principal)
    });
    stream.set_owner(caller.known_source().row(accounting::method_name(WATCH)));
    // A module may have been mounted during the check.
    let error = match (checked, mount.or_else(|| live::mount_of(service, &request))) {
        (Ok(principal), Some(mount)) => {
            let created = live.create(request, mount, principal).await;
            created.err().inspect(|status| stream.reject(status.to_string().into()))
        }
        (Ok(principal), None) => {
            live.note_watcher(principal);
            stream.create(&request);
            None
        }
        (Err(status), _) => {
            stream.reject(reason(&status).into());
            Some(status)
        }
    };
    caller.account.received(message);
    let (error, took) = (error.as_ref(), started.elapsed());
    let ended = Ended { method: Method::Watch, path: WATCH, error, sent_bytes: 0, started, took };
    accounting::record(service, caller, &ended);
    // The stream lives long, and must not keep the buffer of a request.
    caller.account.received(Bytes::new());
}

/// Why a watcher is not created, in the form that etcd's clients match on. For the first two they
/// get a new token and retry.
fn reason(status: &Status) -> &'static str {
    let is = |code: Code, text: &str| status.code == code as u32 && status.message.contains(text);
    if is(Code::Unauthenticated, "") {
        "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    } else if is(Code::InvalidArgument, "revision of auth store is old") {
        "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
    } else if is(Code::InvalidArgument, "user name is empty") {
        "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"
    } else if *status == Status::from(RequestError::TooManyRequests) {
        "etcdserver: too many requests"
    } else {
        if !is(Code::PermissionDenied, "") && !is(Code::Unavailable, "the call has ended") {
            tracing::error!(error = status.message, "unexpected error code");
        }
        rights::DENIED
    }
}

async fn handle<C: WatchBackend + ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    stream: &WatchStream<'_>,
    live: &LiveQueries<'_, C>,
    request: pb::WatchRequest,
    message: Bytes,
) {
    match request.request_union {
        Some(RequestUnion::CreateRequest(request)) => {
            create(service, caller, stream, live, watch_request(request), message).await;
        }
        Some(RequestUnion::CancelRequest(cancel)) => stream.cancel(cancel.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => {
            stream.request_progress();
            live.note_progress_request();
        }
        // etcd ignores it too.
        None => {}
    }
}

fn send<C: WatchBackend>(
    service: &Service<C>,
    message: WatchMessage,
    previous: &[Option<Bytes>],
    responses: &mut Responses<'_, '_>,
) {
    use pb::WatchResponse as Response;
    let (revision, response) = match message {
        WatchMessage::Created { id: watch_id, revision } => {
            (revision, Response { watch_id, created: true, ..Response::default() })
        }
        WatchMessage::Rejected { revision, reason } => {
            let response = Response {
                watch_id: NO_WATCHER,
                created: true,
                canceled: true,
                cancel_reason: reason.into_owned(),
                ..Response::default()
            };
            (revision, response)
        }
        WatchMessage::Canceled { id: watch_id, revision, reason: cancel_reason } => {
            (revision, Response { watch_id, canceled: true, cancel_reason, ..Response::default() })
        }
        WatchMessage::Mounted { .. } | WatchMessage::Stored { .. } => return,
        WatchMessage::Compacted { id: watch_id, compact_revision, reason } => {
            // The header has no revision, as in etcd.
            let cancel_reason = reason.to_owned();
            (
                0,
                Response {
                    watch_id,
                    canceled: true,
                    compact_revision,
                    cancel_reason,
                    ..Response::default()
                },
            )
        }
        WatchMessage::Progress { id: watch_id, revision } => {
            (revision, Response { watch_id, ..Response::default() })
        }
        WatchMessage::Events { id, revision, events, .. } => {
            metrics().watches.events.inc_by(events.len() as u64);
            let changes = Changes { events: &events, previous };
            return responses
                .push_later(changes.response(&service.header(revision as u64), id as u64));
        }
    };
    responses.push_later(service.response(revision as u64, &response));
}

/// The events of one revision, and their previous values. `previous` is empty unless the watcher
/// asked for them.
#[derive(Clone, Copy)]
struct Changes<'e> {
    events: &'e [Arc<WatchEvent>],
    previous: &'e [Option<Bytes>],
}

impl Changes<'_> {
    fn previous(&self, number: usize) -> Option<&Bytes> {
        self.previous.get(number).and_then(Option::as_ref)
    }

    /// The size of an event without its tag and length.
    fn content_bytes(&self, number: usize) -> usize {
        let previous = self.previous(number).map_or(0, |kv| field_bytes(EVENT_PREV_KV, kv.len()));
        self.events[number].encoded.len() + previous
    }

    fn bytes(&self, number: usize) -> usize {
        field_bytes(EVENTS, self.content_bytes(number))
    }

    fn put(&self, number: usize, out: &mut impl BufMut) {
        put_prefix(out, EVENTS, self.content_bytes(number));
        out.put_slice(&self.events[number].encoded);
        if let Some(previous) = self.previous(number) {
            put_prefix(out, EVENT_PREV_KV, previous.len());
            out.put_slice(previous);
        }
    }

    /// A WatchResponse. Encoded by hand in one pass, because this runs for every watcher.
    fn response(&self, header: &ResponseHeader, watch_id: u64) -> Frame {
        let numbers = 0..self.events.len();
        let events_bytes: usize = numbers.clone().map(|number| self.bytes(number)).sum();
        Frame::written(header, number_bytes(WATCH_ID, watch_id) + events_bytes, |out| {
            put_number(out, WATCH_ID, watch_id);
            numbers.for_each(|number| self.put(number, out));
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::grpc::wire::FRAME_PREFIX_BYTES;

    fn deleted(revision: i64) -> Arc<WatchEvent> {
        let row = KeyValue { key: "k".into(), ..KeyValue::default() }.encode_to_vec();
        let row_key = [&revision.to_be_bytes()[..], b"_\0\0\0\0\0\0\0\0t"].concat();
        Arc::new(WatchEvent::from_row(&row_key, &row).expect("a row"))
    }

    /// Looking up the previous values of 100,000 deleted keys without yielding blocks all clients
    /// of the runtime for three seconds.
    #[tokio::test]
    async fn previous_value_lookups_yield() {
        const EVENTS: usize = 100;
        let (looked_up, turns) = (Cell::new(0), Cell::new(0));
        let others = async {
            while looked_up.get() < EVENTS {
                turns.set(turns.get() + 1);
                tokio::task::yield_now().await;
            }
        };
        let looking_up = async {
            let mut previous_values = PreviousValues::default();
            // One message per event, as when single keys are deleted.
            for revision in 1..=EVENTS as i64 {
                let event = [deleted(revision)];
                let found = previous_values.of(&event, 100, |event| {
                    looked_up.set(looked_up.get() + 1);
                    Some(event.revision.to_string().into())
                });
                assert_eq!(found.await, Some(vec![Some(Bytes::from(revision.to_string()))]));
            }
        };
        tokio::join!(looking_up, others);
        assert!(turns.get() >= EVENTS / LOOKUPS_PER_YIELD);
    }

    #[test]
    fn response_encoding_matches_prost() {
        let events = [deleted(300), deleted(301)];
        let row = KeyValue { value: vec![7; 200].into(), ..KeyValue::default() };
        let previous = [None, Some(Bytes::from(row.encode_to_vec()))];
        let changes = Changes { events: &events, previous: &previous };
        let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 300, raft_term: 0 };
        let frame = changes.response(&header, -7i64 as u64);
        let message = &frame.head[FRAME_PREFIX_BYTES..];
        let decoded = pb::WatchResponse::decode(message).expect("a response");
        assert_eq!(decoded.encode_to_vec(), message);
        assert_eq!((decoded.watch_id, decoded.header.expect("a header").revision), (-7, 300));
        let previous = Vec::from_iter(decoded.events.into_iter().map(|event| event.prev_kv));
        assert_eq!(previous, [None, Some(row)]);
    }
}
