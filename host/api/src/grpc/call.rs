//! One gRPC call on an HTTP/2 stream: reads the request message, and sends response messages and
//! the status.
//!
//! It uses the `h2` crate directly, because hyper and tonic would take half of the CPU time of a
//! cheap call. Memory stays bounded whatever a client does: a call buffers at most its flow-control
//! window, larger messages share a budget, and a client that does not read is not served further.

use std::future::poll_fn;
use std::io::Read;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use instar_metrics::Call;
use instar_node::scheduler::ClientId;
use tokio::time::timeout;

use super::backpressure::SendBacklog;
use super::direct_send::{DirectSender, SharedSendStream};
use super::message_budget::{MessageBudget, Reserved};
use super::status::{Code, Status};
use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::limits;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// h2 copies DATA frames under 256 bytes into its output buffer, and writes each longer one with
/// its own system call. Up to 1 KiB, splitting a message into short frames saves a third of the
/// call's cost.
const SHORT_FRAME_BYTES: usize = 255;
const SPLIT_UP_TO_BYTES: usize = 1024;
const GRPC_STATUS: &str = "grpc-status";
const GRPC_MESSAGE: &str = "grpc-message";

/// A request message, with its share of the budget for large messages.
pub struct Message<'a> {
    pub bytes: Bytes,
    _budget: Option<Reserved<'a>>,
}

impl<'a> Message<'a> {
    pub(crate) fn into_parts(self) -> (Bytes, Option<Reserved<'a>>) {
        (self.bytes, self._budget)
    }
}

/// The resources for receiving a message that exceeds the initial window.
#[derive(Clone, Copy)]
pub struct LargeMessages<'a> {
    /// The memory budget for large messages, which the whole server shares.
    pub budget: &'a MessageBudget,
    /// Identifies the sender.
    pub client: &'a (dyn Fn() -> ClientId + Sync),
    /// The state that the calls of this connection share. It is notified of each chunk of a large request.
    pub backlog: &'a SendBacklog,
}

impl<'a> LargeMessages<'a> {
    pub(crate) async fn reserve(self, bytes: usize) -> Result<Reserved<'a>, Status> {
        self.budget.take(bytes, self.client).await
    }

    /// Reserves the budget for a message that is still arriving on `body`. While the message has to wait, this
    /// moves what arrives to `buffer`, and adds its size to `held`, the bytes that the call's window lacks.
    /// The connection's window grows by as much. Otherwise waiting calls would use up that window, and a call
    /// that has its budget could never receive the rest of its message. Cancel-safe.
    pub(crate) async fn reserve_while_receiving(
        self,
        bytes: usize,
        body: &mut RecvStream,
        buffer: &mut BytesMut,
        held: &mut usize,
    ) -> Result<Reserved<'a>, Status> {
        let mut reserving = pin!(self.reserve(bytes));
        if let Some(reserved) = reserving.as_mut().now_or_never() {
            return reserved;
        }
        let mut waiting = self.budget.begin_waiting(self.backlog);
        loop {
            waiting.raise_to(*held)?;
            let chunk = tokio::select! {
                biased;
                reserved = &mut reserving => return reserved,
                Some(chunk) = body.data() => chunk.map_err(cancelled)?,
            };
            *held += chunk.len();
            buffer.extend_from_slice(&chunk);
        }
    }

    /// Lets the client send more of a message that has reserved its budget, and asks the connection
    /// to widen its windows.
    pub(crate) fn release(self, body: &mut RecvStream, bytes: usize) {
        release(body, bytes);
        self.backlog.large_request.notify_one();
    }
}

/// Reads the single message of a request.
///
/// # Errors
/// The message is too long, wrongly compressed or truncated. The texts match grpc-go.
pub async fn receive<'a>(
    body: &mut RecvStream,
    max_bytes: usize,
    large_messages: LargeMessages<'a>,
    encoding: Encoding,
) -> Result<Message<'a>, Status> {
    let (mut first, held) = first_chunk(body).await?;
    let format = first.get_u8();
    let length = first.get_u32() as usize;
    if check_prefix(format, length, max_bytes, encoding)? {
        let compressed = receive_rest(body, first, held, length, large_messages).await?.bytes;
        return inflate(&compressed, max_bytes, large_messages).await;
    }
    receive_rest(body, first, held, length, large_messages).await
}

/// Reads the rest of a message after its prefix. `held` is the number of bytes received so far.
async fn receive_rest<'a>(
    body: &mut RecvStream,
    mut first: Bytes,
    mut held: usize,
    length: usize,
    large_messages: LargeMessages<'a>,
) -> Result<Message<'a>, Status> {
    if first.len() >= length {
        first.truncate(length);
        release(body, held);
        return Ok(Message { bytes: first, _budget: None });
    }
    // Without a budget it grows as bytes arrive, so that a claimed length alone allocates nothing.
    let mut message = BytesMut::from(first.as_ref());
    let mut budget = None;
    if length + FRAME_PREFIX_BYTES > limits::CALL_WINDOW_BYTES as usize {
        // Boxed, to keep the future small for small messages.
        let reserving =
            large_messages.reserve_while_receiving(length, body, &mut message, &mut held);
        budget = Some(Box::pin(reserving).await?);
        message.reserve(length.saturating_sub(message.len()));
        large_messages.release(body, held);
        held = 0;
    }
    while message.len() < length {
        let chunk = next_chunk(body).await?.ok_or_else(unexpected_end)?;
        message.extend_from_slice(&chunk);
        held += chunk.len();
        if budget.is_some() {
            large_messages.release(body, held);
            held = 0;
        }
    }
    release(body, held);
    message.truncate(length);
    Ok(Message { bytes: message.freeze(), _budget: budget })
}

/// Reads at least the prefix of a message. Returns the bytes and their count.
async fn first_chunk(body: &mut RecvStream) -> Result<(Bytes, usize), Status> {
    let end = || Status::new(Code::Unknown, "EOF");
    let first = next_chunk(body).await?.ok_or_else(end)?;
    if first.len() >= FRAME_PREFIX_BYTES {
        let bytes = first.len();
        return Ok((first, bytes));
    }
    let mut joined = BytesMut::from(first.as_ref());
    while joined.len() < FRAME_PREFIX_BYTES {
        let chunk = next_chunk(body).await?.ok_or_else(end)?;
        joined.extend_from_slice(&chunk);
    }
    let bytes = joined.len();
    Ok((joined.freeze(), bytes))
}

/// Validates a message prefix. Returns whether the message is compressed.
pub(crate) fn check_prefix(
    format: u8,
    length: usize,
    max_bytes: usize,
    encoding: Encoding,
) -> Result<bool, Status> {
    if length > max_bytes {
        let message = format!("grpc: received message larger than max ({length} vs. {max_bytes})");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    match (format, encoding) {
        (0, _) => Ok(false),
        (1, Encoding::Gzip) => Ok(true),
        (1, Encoding::Identity) => Err(Status::new(
            Code::Internal,
            "grpc: compressed flag set with identity or empty encoding",
        )),
        (other, _) => Err(Status::new(
            Code::Internal,
            format!("grpc: received unexpected payload format {other}"),
        )),
    }
}

/// The compression of a client's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Identity,
    Gzip,
}

impl Encoding {
    /// # Errors
    /// The encoding is one that etcd does not support either.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Encoding, Status> {
        match headers.get("grpc-encoding").map(|encoding| encoding.as_bytes()) {
            None | Some(b"" | b"identity") => Ok(Encoding::Identity),
            Some(b"gzip") => Ok(Encoding::Gzip),
            Some(encoding) => {
                let encoding = String::from_utf8_lossy(encoding);
                let message =
                    format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
                Err(Status::new(Code::Unimplemented, message))
            }
        }
    }
}

/// Decompresses a gzip message. The output size is unknown in advance, so this reserves budget for
/// the maximum.
pub(crate) async fn inflate<'a>(
    compressed: &[u8],
    max_bytes: usize,
    large_messages: LargeMessages<'a>,
) -> Result<Message<'a>, Status> {
    let budget = large_messages.reserve(max_bytes).await?;
    let mut bytes = Vec::new();
    let max = max_bytes as u64 + 1;
    flate2::read::GzDecoder::new(compressed).take(max).read_to_end(&mut bytes).map_err(
        |error| {
            let message = format!("grpc: failed to decompress the received message: {error}");
            Status::new(Code::Internal, message)
        },
    )?;
    if bytes.len() > max_bytes {
        let message =
            format!("grpc: received message after decompression larger than max {max_bytes}");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    Ok(Message { _budget: budget.shrunk_to(bytes.len()), bytes: bytes.into() })
}

fn unexpected_end() -> Status {
    Status::new(Code::Unknown, "unexpected EOF")
}

/// The next chunk of a request, if there is one. Usually it has already arrived.
async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, Status> {
    let polled = body.poll_data(&mut Context::from_waker(std::task::Waker::noop()));
    let ready = match polled {
        Poll::Ready(ready) => ready,
        // Create a timer only if there is something to wait for.
        Poll::Pending => timeout(limits::RECEIVE_STALL, body.data()).await.map_err(|_| {
            Status::new(Code::Unknown, "instar: the request did not arrive in time")
        })?,
    };
    ready.transpose().map_err(cancelled)
}

pub(crate) fn cancelled(error: h2::Error) -> Status {
    Status::new(Code::Cancelled, error.to_string())
}

pub(crate) fn release(body: &mut RecvStream, bytes: usize) {
    // Fails if the stream is closed. The next use of the stream reports that.
    let _ = body.flow_control().release_capacity(bytes);
}

/// The client has disconnected or stopped reading, so no status can be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Disconnected;

impl From<h2::Error> for Disconnected {
    fn from(_: h2::Error) -> Disconnected {
        Disconnected
    }
}

/// The sending half of a call.
pub(crate) struct Responder<'a> {
    /// Echoes the client's content subtype.
    content_type: HeaderValue,
    response: SendResponse<Bytes>,
    /// The HTTP/2 stream of the response. `None` before the headers are sent, and while a `DirectSender` has
    /// the stream.
    stream: Option<SendStream<Bytes>>,
    shared: Option<SharedSendStream>,
    /// Whether a message has been partly sent.
    is_mid_message: bool,
    /// Whether `poll_send` passes copies to h2. A part that waits for a full socket outlives its call, and would
    /// keep its whole message in memory.
    pub(super) sends_copies: bool,
    backlog: &'a SendBacklog,
    /// Counts sent messages.
    meter: Call<'a>,
    sent_bytes: usize,
    /// A check that runs before each message is sent. Once it has returned false, the code that set the check
    /// must end the call.
    may_send: Option<&'a (dyn Fn() -> bool + Sync)>,
}

impl<'a> Responder<'a> {
    pub(crate) fn new(
        response: SendResponse<Bytes>,
        backlog: &'a SendBacklog,
        meter: Call<'a>,
    ) -> Responder<'a> {
        Responder {
            content_type: GRPC,
            response,
            stream: None,
            shared: None,
            is_mid_message: false,
            sends_copies: false,
            backlog,
            meter,
            sent_bytes: 0,
            may_send: None,
        }
    }

    /// Sends no further message once `may_send` has returned false.
    pub(crate) fn guard(&mut self, may_send: &'a (dyn Fn() -> bool + Sync)) {
        self.may_send = Some(may_send);
    }

    pub(crate) fn may_send(&self) -> bool {
        self.may_send.is_none_or(|may_send| may_send())
    }

    /// Responds with the client's subtype of `application/grpc`.
    pub(crate) fn set_subtype(&mut self, subtype: &[u8]) {
        let content_type = [GRPC.as_bytes(), b"+", subtype].concat();
        self.content_type = HeaderValue::from_bytes(&content_type).unwrap_or(GRPC);
    }

    pub(crate) fn backlog(&self) -> &'a SendBacklog {
        self.backlog
    }

    /// Ready when the client has cancelled the call.
    pub(crate) fn poll_disconnected(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.shared.as_ref().map(SharedSendStream::stream);
        let polled = match shared.as_deref_mut().unwrap_or(&mut self.stream) {
            Some(stream) => stream.poll_reset(cx),
            None => self.response.poll_reset(cx),
        };
        polled.map(|_| ())
    }

    /// Shares the stream with a `DirectSender` until the next send on this responder. Returns
    /// `None` if nothing has been sent since the call began or the stream was last shared.
    pub(crate) fn direct_sender(&mut self) -> Option<DirectSender> {
        let (sender, shared) = DirectSender::new(self.stream.take()?, self.meter.sent_messages());
        self.shared = Some(shared);
        Some(sender)
    }

    fn reclaim_stream(&mut self) {
        if let Some(shared) = self.shared.take() {
            self.sent_bytes += shared.sent_bytes();
            self.stream = shared.stream().take();
        }
    }

    /// The send stream. Sends the response headers on first use.
    fn stream(&mut self) -> Result<&mut SendStream<Bytes>, Disconnected> {
        self.reclaim_stream();
        if self.stream.is_none() {
            let headers = HeaderMap::with_capacity(1);
            let response = response_with(StatusCode::OK, &self.content_type, headers);
            self.stream = Some(self.response.send_response(response, false)?);
        }
        self.stream.as_mut().ok_or(Disconnected)
    }

    /// Sends one response message, waiting for flow-control capacity.
    pub(crate) async fn message(&mut self, frame: Frame) -> Result<(), Disconnected> {
        if !self.may_send() {
            return Err(Disconnected);
        }
        self.count(frame.message_bytes());
        if frame.bytes() <= limits::SMALL_MESSAGE_BYTES {
            let stream = self.stream()?;
            let mut rest = frame.head;
            let frame_bytes =
                if rest.len() <= SPLIT_UP_TO_BYTES { SHORT_FRAME_BYTES } else { rest.len() };
            while rest.len() > frame_bytes {
                stream.send_data(rest.split_to(frame_bytes), false)?;
            }
            stream.send_data(rest, false)?;
            return Ok(());
        }
        let _waiting = self.backlog.add(if frame.is_scheduled { 0 } else { frame.bytes() });
        self.is_mid_message = true;
        let stream = self.stream()?;
        for part in [frame.head, frame.body] {
            let sent = send_with_flow_control(stream, part).await;
            if sent.is_err() {
                stream.send_reset(Reason::CANCEL);
                return sent;
            }
        }
        self.is_mid_message = false;
        Ok(())
    }

    /// Sends as much of a message as flow control allows. If pending, `frame` holds the unsent
    /// rest.
    pub(crate) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        frame: &mut Frame,
    ) -> Poll<Result<(), Disconnected>> {
        let sends_copies = self.sends_copies;
        for part in [&mut frame.head, &mut frame.body] {
            while !part.is_empty() {
                let stream = self.stream()?;
                stream.reserve_capacity(part.len().min(limits::SEND_BUFFER_BYTES));
                let capacity = match stream.capacity() {
                    0 => ready!(stream.poll_capacity(cx)).ok_or(Disconnected)??,
                    capacity => capacity,
                };
                if capacity > 0 {
                    let data = part.split_to(capacity.min(part.len()));
                    let data = if sends_copies { Bytes::copy_from_slice(&data) } else { data };
                    stream.send_data(data, false)?;
                    self.is_mid_message = true;
                }
            }
        }
        self.is_mid_message = false;
        Poll::Ready(Ok(()))
    }

    /// Counts a message. Call it before passing the message to `poll_send`.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.meter.sent(bytes);
        self.sent_bytes += bytes;
    }

    /// The size of all messages so far, including those that were sent directly.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes + self.shared.as_ref().map_or(0, SharedSendStream::sent_bytes)
    }

    /// Ends the call.
    ///
    /// Only a deadline or a withdrawal of access ends a call in the middle of a message. Trailers there would make a client
    /// report a truncated message instead of the status, so the stream is reset: grpc-go reports a
    /// reset after its deadline as `DeadlineExceeded`.
    pub(crate) fn finish(mut self, result: Result<(), Status>) {
        if self.is_mid_message {
            return self.reset();
        }
        self.reclaim_stream();
        let trailers = match &result {
            Ok(()) => ok_trailers(),
            Err(status) => status_headers(status),
        };
        // A failure here means that the client has disconnected.
        let _ = match self.stream {
            Some(mut stream) => stream.send_trailers(trailers),
            None => {
                let response = response_with(StatusCode::OK, &self.content_type, trailers);
                self.response.send_response(response, true).map(|_| ())
            }
        };
    }

    /// Rejects a request that is not valid gRPC, with an HTTP status.
    pub(crate) fn reject(mut self, code: StatusCode, status: &Status) {
        let response = response_with(code, &self.content_type, status_headers(status));
        let _ = self.response.send_response(response, true);
    }

    /// Call it before the call has any effect. Refuses the stream if the client is being sent to another
    /// member, which `go_away_reason` begins.
    pub(crate) fn admit(&mut self, go_away_reason: Option<&str>) -> Result<(), Disconnected> {
        let go_away = &self.backlog.go_away;
        if let Some(reason) = go_away_reason {
            go_away.request(reason);
        }
        if go_away.admit(self.response.stream_id()) {
            return Ok(());
        }
        self.response.send_reset(Reason::REFUSED_STREAM);
        Err(Disconnected)
    }

    /// Aborts the call.
    pub(crate) fn reset(mut self) {
        self.reset_because(Reason::CANCEL);
    }

    /// Only the first reset of a call reaches the client.
    pub(super) fn reset_because(&mut self, reason: Reason) {
        self.reclaim_stream();
        match &mut self.stream {
            Some(stream) => stream.send_reset(reason),
            None => self.response.send_reset(reason),
        }
    }
}

/// Runs `work` unless the client cancels the call first.
pub(crate) async fn unless_disconnected<T>(
    responder: &mut Responder<'_>,
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Result<T, Disconnected> {
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => responder.poll_disconnected(cx).map(|()| Err(Disconnected)),
    })
    .await
}

fn response_with(
    status: StatusCode,
    content_type: &HeaderValue,
    mut headers: HeaderMap,
) -> Response<()> {
    headers.insert(CONTENT_TYPE, content_type.clone());
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

fn ok_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

fn status_headers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(3);
    headers.insert(GRPC_STATUS, status.code_header());
    if let Some(message) = status.message_header() {
        headers.insert(GRPC_MESSAGE, message);
    }
    headers
}

/// Passes bytes to h2 only as the client's window allows. The rest waits here, where it is counted.
pub(crate) async fn send_with_flow_control(
    stream: &mut SendStream<Bytes>,
    mut bytes: Bytes,
) -> Result<(), Disconnected> {
    while !bytes.is_empty() {
        stream.reserve_capacity(bytes.len().min(limits::SEND_BUFFER_BYTES));
        let capacity = match stream.capacity() {
            0 => timeout(limits::SEND_STALL, poll_fn(|cx| stream.poll_capacity(cx)))
                .await
                .map_err(|_| Disconnected)?
                .ok_or(Disconnected)??,
            capacity => capacity,
        };
        stream.send_data(bytes.split_to(capacity.min(bytes.len())), false)?;
    }
    Ok(())
}

/// Why a `grpc-timeout` is malformed. The texts match grpc-go.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimeoutError {
    #[error("transport: timeout string is too short: {0:?}")]
    TooShort(String),
    #[error("transport: timeout string is too long: {0:?}")]
    TooLong(String),
    #[error("transport: timeout unit is not recognized: {0:?}")]
    Unit(String),
    #[error("strconv.ParseUint: parsing {0:?}: invalid syntax")]
    Number(String),
}

/// An empty `grpc-timeout` counts as none, as in etcd's gateway and on its ports with TLS.
pub(crate) fn timeout_header(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get("grpc-timeout").filter(|value| !value.is_empty())
}

/// Converts an amount of the unit with this letter.
pub(crate) fn timeout_unit(letter: u8) -> Option<fn(u64) -> Duration> {
    Some(match letter {
        b'H' => |hours| Duration::from_secs(hours.saturating_mul(3600)),
        b'M' => |minutes| Duration::from_secs(minutes.saturating_mul(60)),
        b'S' => Duration::from_secs,
        b'm' => Duration::from_millis,
        b'u' => Duration::from_micros,
        b'n' => Duration::from_nanos,
        _ => return None,
    })
}

/// Parses `grpc-timeout`.
///
/// # Errors
/// The value is malformed.
pub(crate) fn parse_timeout(value: &HeaderValue) -> Result<Duration, TimeoutError> {
    let text = String::from_utf8_lossy(value.as_bytes());
    let size = text.len();
    if size < 2 {
        return Err(TimeoutError::TooShort(text.into()));
    }
    if size > 9 {
        return Err(TimeoutError::TooLong(text.into()));
    }
    let Some(unit) = timeout_unit(text.as_bytes()[size - 1]) else {
        return Err(TimeoutError::Unit(text.into()));
    };
    let digits = text.get(..size - 1).unwrap_or_default();
    match digits.parse::<u64>() {
        Ok(amount) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(unit(amount)),
        _ => Err(TimeoutError::Number(digits.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_parsing_matches_grpc_go() {
        let read = |text: &'static str| parse_timeout(&HeaderValue::from_static(text));
        assert_eq!(read("5S"), Ok(Duration::from_secs(5)));
        assert_eq!(read("99999999H"), Ok(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(read("250m"), Ok(Duration::from_millis(250)));
        assert_eq!(read("7u"), Ok(Duration::from_micros(7)));
        assert_eq!(read("0n"), Ok(Duration::ZERO));
        for (text, message) in [
            ("S", "transport: timeout string is too short: \"S\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("xx", "transport: timeout unit is not recognized: \"xx\""),
            ("xS", "strconv.ParseUint: parsing \"x\": invalid syntax"),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
        ] {
            assert_eq!(read(text).unwrap_err().to_string(), message);
        }
        assert!(parse_timeout(&HeaderValue::from_bytes(b"\xff\xff").unwrap()).is_err());
    }
}
