//! The two directions of a streaming call: `Requests` yields messages as they arrive, and
//! `Responses` sends them as the client reads.
//!
//! Services deal only with messages, not with HTTP/2. They can wait on both directions at once:
//!
//! ```text
//! loop {
//!     tokio::select! {
//!         // Sends. Fails if the client has disconnected.
//!         room = responses.drive() => room?,
//!         // `None` at the end of the request stream.
//!         request = requests.next(), if responses.has_room() => ...,
//!         event = events.next(), if responses.has_room() => responses.push(..),
//!     }
//! }
//! ```
//!
//! - All futures here are cancel-safe.
//! - Each stream's queue is bounded, so a client that does not read blocks no other stream.
//! - The router drops a service's future at shutdown. A service need not watch for that.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h2::{Reason, RecvStream};
use instar_env::tunable;
use instar_metrics::Call;
use prost::Message;
use tokio::time::{Instant, timeout, timeout_at};

use super::call::{self, Disconnected, Encoding, LargeMessages, Responder};
use super::decode::decode_streamed;
use super::direct_send::DirectSender;
use super::message_budget::Reserved;
use super::poll_gate::PollGate;
use super::status::{Code, Status};
use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::limits;

/// The size up to which messages are coalesced: the largest frame that every HTTP/2 client accepts.
const COALESCED_BYTES: usize = 16 << 10;

/// The request messages of one call.
pub struct Requests<'a> {
    body: RecvStream,
    encoding: Encoding,
    max_bytes: usize,
    large_messages: LargeMessages<'a>,
    meter: Call<'a>,
    /// Bytes that were received but not yet returned.
    buffer: BytesMut,
    /// The number of bytes in `buffer` that still count against the call's HTTP/2 flow-control window.
    held_bytes: usize,
    /// A message that awaits decompression.
    compressed: Option<Bytes>,
    /// The memory that is reserved for a message that exceeds the flow-control window. It is held until the
    /// next message is requested.
    budget: Option<Reserved<'a>>,
    /// The deadline for the next chunk of a message that exceeds the flow-control window.
    stall_deadline: Option<Instant>,
    /// Skips polling the body until data arrives. Most wake-ups of a watch are for events, not
    /// requests.
    gate: PollGate,
}

impl<'a> Requests<'a> {
    pub fn new(
        body: RecvStream,
        encoding: Encoding,
        max_bytes: usize,
        large_messages: LargeMessages<'a>,
        meter: Call<'a>,
    ) -> Requests<'a> {
        Requests {
            body,
            encoding,
            max_bytes,
            large_messages,
            meter,
            buffer: BytesMut::new(),
            held_bytes: 0,
            compressed: None,
            budget: None,
            stall_deadline: None,
            gate: PollGate::default(),
        }
    }

    /// Returns the next message, or `None` once the client has half-closed. That does not end the
    /// call.
    ///
    /// # Errors
    /// The message is too long, wrongly compressed or truncated. The call must end with this
    /// status, whose text matches grpc-go.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.stall_deadline.is_none() {
            self.budget = None;
        }
        self.gate.woken().await;
        loop {
            if let Some(compressed) = self.compressed.clone() {
                return self.inflate(&compressed).await.map(Some);
            }
            let prefix = match self.buffer.first_chunk::<FRAME_PREFIX_BYTES>() {
                None => None,
                Some([format, length @ ..]) => {
                    let length = u32::from_be_bytes(*length) as usize;
                    let is_compressed =
                        call::check_prefix(*format, length, self.max_bytes, self.encoding)?;
                    Some((length, is_compressed))
                }
            };
            if let Some((length, is_compressed)) = prefix {
                if self.buffer.len() >= FRAME_PREFIX_BYTES + length {
                    let message = self.take(length);
                    if !is_compressed {
                        return Ok(Some(message));
                    }
                    self.compressed = Some(message);
                    continue;
                }
                self.make_room_for(length).await?;
                if self.buffer.len() >= FRAME_PREFIX_BYTES + length {
                    continue;
                }
            }
            match self.chunk().await? {
                Some(chunk) => {
                    self.held_bytes += chunk.len();
                    self.buffer.extend_from_slice(&chunk);
                }
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Unknown, "unexpected EOF")),
            }
        }
    }

    /// Reads the single request of a server-streaming call.
    pub(crate) async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        match self.next().await? {
            Some(message) => decode_streamed(&message),
            None => Err(no_request()),
        }
    }

    fn take(&mut self, length: usize) -> Bytes {
        self.meter.received(length);
        self.buffer.advance(FRAME_PREFIX_BYTES);
        let message = self.buffer.split_to(length).freeze();
        self.stall_deadline = None;
        self.release(self.held_bytes.saturating_sub(self.buffer.len()));
        message
    }

    async fn inflate(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        self.budget = None;
        let message = call::inflate(compressed, self.max_bytes, self.large_messages).await?;
        let (bytes, budget) = message.into_parts();
        self.budget = budget;
        self.compressed = None;
        Ok(bytes)
    }

    /// Lets the client send the rest of a message. Reserves budget if it exceeds the window.
    async fn make_room_for(&mut self, length: usize) -> Result<(), Status> {
        if FRAME_PREFIX_BYTES + length <= limits::CALL_WINDOW_BYTES as usize {
            // h2 postpones a window update that is small next to the remaining window, and checks
            // again only on a release. This message may need the bytes of the earlier ones.
            self.release(0);
            return Ok(());
        }
        if self.stall_deadline.is_none() {
            self.budget = None;
            let Self { body, buffer, held_bytes, .. } = self;
            let reserving =
                self.large_messages.reserve_while_receiving(length, body, buffer, held_bytes);
            // Boxed, because it is rare and would enlarge every stream's future.
            self.budget = Some(Box::pin(reserving).await?);
            self.stall_deadline = Some(Instant::now() + limits::RECEIVE_STALL);
        }
        self.large_messages.release(&mut self.body, std::mem::take(&mut self.held_bytes));
        Ok(())
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let chunk = match self.stall_deadline {
            None => poll_fn(|cx| self.gate.poll(cx, |cx| self.body.poll_data(cx))).await,
            // Bypass the gate: it would hide the expiry of the deadline.
            Some(deadline) => timeout_at(deadline, self.body.data()).await.map_err(|_| {
                Status::new(Code::Unknown, "instar: the request did not arrive in time")
            })?,
        };
        if let Some(deadline) = &mut self.stall_deadline {
            *deadline = Instant::now() + limits::RECEIVE_STALL;
        }
        chunk.transpose().map_err(call::cancelled)
    }

    fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
        call::release(&mut self.body, bytes);
    }
}

/// The status of a server-streaming call that has no request.
pub(crate) fn no_request() -> Status {
    let message =
        "cardinality violation: received no request message from non-client-streaming RPC";
    Status::new(Code::Internal, message)
}

/// The response messages of one call.
pub(crate) struct Responses<'r, 'c> {
    responder: &'r mut Responder<'c>,
    /// Messages that wait for flow-control capacity. The first may be partly sent.
    queue: VecDeque<Frame>,
    queued_bytes: usize,
    is_disconnected: bool,
}

impl<'r, 'c> Responses<'r, 'c> {
    pub(crate) fn new(responder: &'r mut Responder<'c>) -> Responses<'r, 'c> {
        Responses { responder, queue: VecDeque::new(), queued_bytes: 0, is_disconnected: false }
    }

    /// Whether more messages may be pushed. Only bytes beyond the client's window count.
    pub(crate) fn has_room(&self) -> bool {
        self.queued_bytes < tunable!(limits::STREAM_QUEUE_BYTES)
    }

    /// The bytes that wait for the client to read.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The size of all messages so far, including the queued ones.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.responder.sent_bytes()
    }

    /// Sends a message now if flow control allows, otherwise in `drive`. Check `has_room` first.
    pub(crate) fn push(&mut self, frame: Frame) {
        self.push_later(frame);
        if self.queue.len() == 1 {
            // The next `drive` reports a disconnect.
            let _ = self.poll_queue(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Queues a message for the next `drive`, which coalesces small messages.
    pub(crate) fn push_later(&mut self, frame: Frame) {
        if !self.responder.may_send() {
            return;
        }
        self.responder.count(frame.message_bytes());
        self.queued_bytes += frame.bytes();
        self.queue.push_back(frame);
    }

    /// Sends the queued messages and, if all fit the client's window, returns a `DirectSender`. The
    /// caller must stop using it before pushing another message, and must call `drive` next.
    pub(crate) fn direct_sender(&mut self) -> Option<DirectSender> {
        match self.poll_queue(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(())) => self.responder.direct_sender(),
            Poll::Ready(Err(Disconnected)) | Poll::Pending => None,
        }
    }

    /// Sends queued messages. Returns only when a full queue has room again.
    ///
    /// # Errors
    /// The client has disconnected, whether or not messages were queued.
    pub(crate) async fn drive(&mut self) -> Result<(), Disconnected> {
        let was_full = !self.has_room();
        poll_fn(|cx| match self.poll_queue(cx) {
            Poll::Ready(Err(disconnected)) => Poll::Ready(Err(disconnected)),
            _ if was_full && self.has_room() => Poll::Ready(Ok(())),
            _ => self.responder.poll_disconnected(cx).map(|()| Err(Disconnected)),
        })
        .await
    }

    /// Sends queued messages until `work` completes.
    pub(crate) async fn drive_until<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Disconnected> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return Ok(done),
                driven = self.drive() => driven?,
            }
        }
    }

    /// Sends a message and waits until there is room for another.
    pub(crate) async fn send(&mut self, frame: Frame) -> Result<(), Disconnected> {
        self.push(frame);
        if self.has_room() { Ok(()) } else { self.drive().await }
    }

    /// Sends all of a large message. Calls `should_end` after each `LARGE_SEND_CHECK`, with the time for which the
    /// client has taken nothing. If it returns true, the call is aborted with a code after which etcd's clients
    /// resume their watches, and none of the message's memory stays in use.
    pub(crate) async fn send_large(
        &mut self,
        frame: Frame,
        mut should_end: impl FnMut(Duration) -> bool,
    ) -> Result<(), Disconnected> {
        self.responder.sends_copies = true;
        self.push_later(frame);
        let mut stalled = Duration::ZERO;
        loop {
            let before = self.queued_bytes;
            let sending = poll_fn(|cx| self.poll_queue(cx));
            if let Ok(sent) = timeout(limits::LARGE_SEND_CHECK, sending).await {
                self.responder.sends_copies = false;
                return sent;
            }
            let has_read = self.queued_bytes < before;
            stalled = if has_read { Duration::ZERO } else { stalled + limits::LARGE_SEND_CHECK };
            if should_end(stalled) {
                self.responder.reset_because(Reason::INTERNAL_ERROR);
                return Err(Disconnected);
            }
        }
    }

    /// Sends all queued messages, with a timeout.
    pub(crate) async fn flush(&mut self) -> Result<(), Disconnected> {
        let sent = timeout(limits::SEND_STALL, poll_fn(|cx| self.poll_queue(cx))).await;
        sent.unwrap_or(Err(Disconnected))
    }

    /// Coalesces consecutive small messages, because each HTTP/2 frame has a fixed cost.
    fn coalesce_small(&mut self) {
        if self.queue.len() < 2 {
            return;
        }
        let mut joined = VecDeque::new();
        let mut small = BytesMut::new();
        for frame in self.queue.drain(..) {
            let is_small = frame.body.is_empty() && frame.head.len() < COALESCED_BYTES;
            if !small.is_empty() && (!is_small || small.len() + frame.head.len() > COALESCED_BYTES)
            {
                joined.push_back(Frame::whole(small.split().freeze()));
            }
            if is_small { small.extend_from_slice(&frame.head) } else { joined.push_back(frame) }
        }
        if !small.is_empty() {
            joined.push_back(Frame::whole(small.freeze()));
        }
        self.queue = joined;
    }

    fn poll_queue(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Disconnected>> {
        if self.is_disconnected {
            return Poll::Ready(Err(Disconnected));
        }
        self.coalesce_small();
        while let Some(frame) = self.queue.front_mut() {
            let before = frame.bytes();
            let polled = self.responder.poll_send(cx, frame);
            match polled {
                Poll::Ready(Ok(())) => {
                    self.queued_bytes -= before;
                    self.queue.pop_front();
                }
                Poll::Ready(Err(disconnected)) => {
                    self.is_disconnected = true;
                    return Poll::Ready(Err(disconnected));
                }
                Poll::Pending => {
                    self.queued_bytes -= before - frame.bytes();
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}
