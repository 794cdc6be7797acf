//! The two directions of a call that streams: request messages as they come, response messages as the client takes them.
//!
//! Services see messages and nothing of HTTP/2. Both directions can be waited for at the same time:
//!
//! ```text
//! loop {
//!     tokio::select! {
//!         room = responses.drive() => room?,                                   // sends; fails when the client is gone
//!         request = requests.next(), if responses.has_room() => ...,           // None: the client has no more
//!         event = events.next(), if responses.has_room() => responses.push(..),
//!     }
//! }
//! ```
//!
//! - All futures here may be dropped at any point, and lose nothing.
//! - What waits for a client that does not read is bounded for each stream, and holds up no other stream.
//! - The call ends with the server: whoever runs the service drops it then. A service need not look for that.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes, BytesMut};
use h2::RecvStream;
use instar_config::limits;
use prost::Message;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use super::call::{self, Encoding, Gone, LargeMessages, Responder};
use super::direct_send::Loan;
use super::poll_gate::Doorbell;
use super::status::{Code, Status};
use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::api::services::kv::decode_streamed;
use crate::metrics::Call;

/// What messages are joined to: the largest frame that every HTTP/2 client takes.
const JOINED_BYTES: usize = 16 << 10;

/// The request messages of one call.
pub(crate) struct Requests<'a> {
    body: RecvStream,
    encoding: Encoding,
    most_bytes: usize,
    large_messages: LargeMessages<'a>,
    meter: Call<'a>,
    /// What has arrived and was not given out.
    buffer: BytesMut,
    /// What of it counts against the call's window: the client can send that much less.
    held_bytes: usize,
    /// A message that waits to be inflated.
    compressed: Option<Bytes>,
    /// For a message that does not fit the window, until the next one is asked for.
    budget: Option<SemaphorePermit<'a>>,
    /// When the rest of such a message has to have come on.
    stalled_at: Option<Instant>,
    /// Rings when there is something to go on with: it is by no message that a watch is woken most often.
    bell: Doorbell,
}

impl<'a> Requests<'a> {
    pub(crate) fn new(
        (body, encoding): (RecvStream, Encoding),
        most_bytes: usize,
        large_messages: LargeMessages<'a>,
        meter: Call<'a>,
    ) -> Requests<'a> {
        Requests {
            body,
            encoding,
            most_bytes,
            large_messages,
            meter,
            buffer: BytesMut::new(),
            held_bytes: 0,
            compressed: None,
            budget: None,
            stalled_at: None,
            bell: Doorbell::default(),
        }
    }

    /// The next message. None once the client has ended its side, which is not yet the end of the call.
    ///
    /// # Errors
    /// In the words of grpc-go: a message that is too long, compressed or cut short. The call is to end with it.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.bell.rung().await;
        loop {
            if let Some(compressed) = self.compressed.clone() {
                return self.inflate(&compressed).await.map(Some);
            }
            let prefix = match self.buffer.first_chunk::<FRAME_PREFIX_BYTES>() {
                None => None,
                Some([format, length @ ..]) => {
                    let length = u32::from_be_bytes(*length) as usize;
                    let is_compressed =
                        call::check_prefix(*format, length, self.most_bytes, self.encoding)?;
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

    /// The request of a call that streams responses only.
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
        if self.stalled_at.take().is_none() {
            self.budget = None;
        }
        self.release(self.held_bytes.saturating_sub(self.buffer.len()));
        message
    }

    async fn inflate(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        self.budget = None;
        let message =
            call::inflate(compressed, self.most_bytes, self.large_messages.budget).await?;
        let (bytes, budget) = message.into_parts();
        self.budget = budget;
        self.compressed = None;
        Ok(bytes)
    }

    /// Lets the client send on if the message is larger than the window; the budget holds it then.
    async fn make_room_for(&mut self, length: usize) -> Result<(), Status> {
        if FRAME_PREFIX_BYTES + length <= limits::CALL_WINDOW_BYTES as usize {
            return Ok(());
        }
        if self.stalled_at.is_none() {
            self.budget = None;
            self.budget =
                Some(call::large_message_budget(length, self.large_messages.budget).await?);
            self.stalled_at = Some(Instant::now() + limits::RECEIVE_STALL);
        }
        self.large_messages.release(&mut self.body, std::mem::take(&mut self.held_bytes));
        Ok(())
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let chunk = match self.stalled_at {
            None => poll_fn(|cx| self.bell.poll(cx, |cx| self.body.poll_data(cx))).await,
            // Not by the bell, which has rung for what is there already, and is to let the deadline be looked at.
            Some(deadline) => timeout_at(deadline, self.body.data()).await.map_err(|_| {
                Status::new(Code::Unknown, "instar: the request did not arrive in time")
            })?,
        };
        if let Some(deadline) = &mut self.stalled_at {
            *deadline = Instant::now() + limits::RECEIVE_STALL;
        }
        chunk.transpose().map_err(|error| Status::new(Code::Cancelled, error.to_string()))
    }

    fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
        call::release(&mut self.body, bytes);
    }
}

/// What a call that streams responses only is told if it has no request.
pub(crate) fn no_request() -> Status {
    let message =
        "cardinality violation: received no request message from non-client-streaming RPC";
    Status::new(Code::Internal, message)
}

/// The response messages of one call.
pub(crate) struct Responses<'r, 'c> {
    responder: &'r mut Responder<'c>,
    /// What the client has no room for yet. The first one may have been sent in part.
    queue: VecDeque<Frame>,
    queued_bytes: usize,
    is_gone: bool,
}

impl<'r, 'c> Responses<'r, 'c> {
    pub(crate) fn new(responder: &'r mut Responder<'c>) -> Responses<'r, 'c> {
        Responses { responder, queue: VecDeque::new(), queued_bytes: 0, is_gone: false }
    }

    /// Whether more may be pushed. Only what goes beyond the client's own window counts.
    pub(crate) fn has_room(&self) -> bool {
        self.queued_bytes < limits::STREAM_QUEUE_BYTES
    }

    /// What waits for the client to read.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Sends a message, at once or when the client has room for it (`drive`). To be called when there is room here.
    pub(crate) fn push(&mut self, frame: Frame) {
        self.push_later(frame);
        if self.queue.len() == 1 {
            // Who is gone is found out by the next `drive`.
            let _ = self.poll_queue(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Leaves a message for the next `drive`, which sends small messages that wait together as one.
    pub(crate) fn push_later(&mut self, frame: Frame) {
        self.responder.count(frame.bytes().saturating_sub(FRAME_PREFIX_BYTES));
        self.queued_bytes += frame.bytes();
        self.queue.push_back(frame);
    }

    /// Sends what waits, and lends the stream if the client had room for all of it. Whoever pushes a message has to see to it
    /// that the loan is not used any more. To be followed by `drive`.
    pub(crate) fn lend(&mut self) -> Option<Loan> {
        match self.poll_queue(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(())) => self.responder.lend(),
            Poll::Ready(Err(Gone)) | Poll::Pending => None,
        }
    }

    /// Sends what waits. Returns only when there is room again after there was none.
    ///
    /// # Errors
    /// The client is gone, whether something waited or not.
    pub(crate) async fn drive(&mut self) -> Result<(), Gone> {
        let was_full = !self.has_room();
        poll_fn(|cx| match self.poll_queue(cx) {
            Poll::Ready(Err(gone)) => Poll::Ready(Err(gone)),
            _ if was_full && self.has_room() => Poll::Ready(Ok(())),
            _ => self.responder.poll_gone(cx).map(|()| Err(Gone)),
        })
        .await
    }

    /// Sends what waits until `work` is done.
    pub(crate) async fn drive_until<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Gone> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return Ok(done),
                driven = self.drive() => driven?,
            }
        }
    }

    /// Sends a message, and waits until there is room for another one.
    pub(crate) async fn send(&mut self, frame: Frame) -> Result<(), Gone> {
        self.push(frame);
        match self.has_room() {
            true => Ok(()),
            false => self.drive().await,
        }
    }

    /// Sends all that waits, if the client reads it within a time.
    pub(crate) async fn flush(&mut self) -> Result<(), Gone> {
        let sent = timeout(limits::SEND_STALL, poll_fn(|cx| self.poll_queue(cx))).await;
        sent.unwrap_or(Err(Gone))
    }

    /// Makes one frame of small ones that follow each other: each frame that HTTP/2 sends has its price.
    fn join_small(&mut self) {
        if self.queue.len() < 2 {
            return;
        }
        let mut joined = VecDeque::new();
        let mut small = BytesMut::new();
        for frame in self.queue.drain(..) {
            let is_small = frame.body.is_empty() && frame.head.len() < JOINED_BYTES;
            if !small.is_empty() && (!is_small || small.len() + frame.head.len() > JOINED_BYTES) {
                joined.push_back(Frame { head: small.split().freeze(), body: Bytes::new() });
            }
            match is_small {
                true => small.extend_from_slice(&frame.head),
                false => joined.push_back(frame),
            }
        }
        if !small.is_empty() {
            joined.push_back(Frame { head: small.freeze(), body: Bytes::new() });
        }
        self.queue = joined;
    }

    fn poll_queue(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Gone>> {
        if self.is_gone {
            return Poll::Ready(Err(Gone));
        }
        self.join_small();
        while let Some(frame) = self.queue.front_mut() {
            let before = frame.bytes();
            let polled = self.responder.poll_send(cx, frame);
            match polled {
                Poll::Ready(Ok(())) => {
                    self.queued_bytes -= before;
                    self.queue.pop_front();
                }
                Poll::Ready(Err(gone)) => {
                    self.is_gone = true;
                    return Poll::Ready(Err(gone));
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
