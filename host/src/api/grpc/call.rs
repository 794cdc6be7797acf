//! One gRPC call on an HTTP/2 stream: reads the request message, sends response messages and the status.
//!
//! It works on the `h2` crate itself, without hyper and tonic: for calls that do next to nothing those layers cost
//! half of the processor time. What it does beside the protocol is to keep memory bounded, whatever a client does:
//! a call's window is the most that is taken from a client unread, larger messages share a budget, and a client that
//! does not read is not served further.

use std::future::poll_fn;
use std::io::Read;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use instar_config::limits;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::backpressure::Unread;
use super::direct_send::{Lent, Loan};
use super::status::{Code, Status};
use super::wire::{FRAME_PREFIX_BYTES, Frame};
use crate::metrics::Call;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// The h2 crate copies DATA frames below 256 bytes into its output buffer, and writes each longer one with a system call
/// of its own. Up to a kilobyte, several short frames are cheaper than that by a third of the call.
const PIECE_BYTES: usize = 255;
const IN_PIECES_BYTES: usize = 1024;
const GRPC_STATUS: &str = "grpc-status";
const GRPC_MESSAGE: &str = "grpc-message";

/// A request message, and the part of the budget for large ones that it takes up.
pub(crate) struct Message<'a> {
    pub(crate) bytes: Bytes,
    _budget: Option<SemaphorePermit<'a>>,
}

impl<'a> Message<'a> {
    pub(crate) fn into_parts(self) -> (Bytes, Option<SemaphorePermit<'a>>) {
        (self.bytes, self._budget)
    }
}

/// What a call needs for a request message that does not fit the first window.
#[derive(Clone, Copy)]
pub(crate) struct LargeMessages<'a> {
    /// Of the whole server, in KiB.
    pub(crate) budget: &'a Semaphore,
    /// Of the call's connection.
    pub(crate) unread: &'a Unread,
}

impl LargeMessages<'_> {
    /// Lets the client send more of a message that has its budget, and asks the connection for wider windows.
    pub(crate) fn release(self, body: &mut RecvStream, bytes: usize) {
        release(body, bytes);
        self.unread.large_request.notify_one();
    }
}

/// Reads the one message of a request.
///
/// # Errors
/// In the words of grpc-go: a message that is too long, compressed or cut short.
pub(crate) async fn receive<'a>(
    body: &mut RecvStream,
    most_bytes: usize,
    large_messages: LargeMessages<'a>,
    encoding: Encoding,
) -> Result<Message<'a>, Status> {
    let (mut first, held) = first_chunk(body).await?;
    let format = first.get_u8();
    let length = first.get_u32() as usize;
    if check_prefix(format, length, most_bytes, encoding)? {
        let compressed = receive_rest(body, first, held, length, large_messages).await?.bytes;
        return inflate(&compressed, most_bytes, large_messages.budget).await;
    }
    receive_rest(body, first, held, length, large_messages).await
}

/// Reads a message of which the prefix is read, and `held` bytes in all.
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
    let mut budget = None;
    if length + FRAME_PREFIX_BYTES > limits::CALL_WINDOW_BYTES as usize {
        budget = Some(large_message_budget(length, large_messages.budget).await?);
        large_messages.release(body, held);
        held = 0;
    }
    // Grows as the bytes arrive: what a client claims to send is not yet worth memory.
    let mut message = BytesMut::from(first.as_ref());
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

/// The beginning of a message with at least its prefix, and how many bytes that is.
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

/// Checks the prefix of a message, and says whether the message is compressed.
pub(crate) fn check_prefix(
    format: u8,
    length: usize,
    most_bytes: usize,
    encoding: Encoding,
) -> Result<bool, Status> {
    if length > most_bytes {
        let message = format!("grpc: received message larger than max ({length} vs. {most_bytes})");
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

/// How a client's messages are compressed, where they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Identity,
    Gzip,
}

impl Encoding {
    /// # Errors
    /// An encoding that etcd does not know either.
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

/// A message that was compressed with gzip. A few bytes may become very many, so that it takes up budget as if it were
/// as large as it may be.
pub(crate) async fn inflate<'a>(
    compressed: &[u8],
    most_bytes: usize,
    large_messages: &'a Semaphore,
) -> Result<Message<'a>, Status> {
    let budget = large_message_budget(most_bytes, large_messages).await?;
    let mut bytes = Vec::new();
    let most = most_bytes as u64 + 1;
    flate2::read::GzDecoder::new(compressed).take(most).read_to_end(&mut bytes).map_err(
        |error| {
            let message = format!("grpc: failed to decompress the received message: {error}");
            Status::new(Code::Internal, message)
        },
    )?;
    if bytes.len() > most_bytes {
        let message =
            format!("grpc: received message after decompression larger than max {most_bytes}");
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    Ok(Message { bytes: bytes.into(), _budget: Some(budget) })
}

pub(crate) async fn large_message_budget(
    length: usize,
    large_messages: &Semaphore,
) -> Result<SemaphorePermit<'_>, Status> {
    let kib = u32::try_from(length.div_ceil(1024)).unwrap_or(u32::MAX);
    match timeout(limits::RECEIVE_STALL, large_messages.acquire_many(kib)).await {
        Ok(Ok(permit)) => Ok(permit),
        Ok(Err(_)) | Err(_) => Err(Status::new(
            Code::ResourceExhausted,
            "instar: too many large requests at once, try again later",
        )),
    }
}

fn unexpected_end() -> Status {
    Status::new(Code::Unknown, "unexpected EOF")
}

/// The next bytes of a request, if it has more. Most of the time they are there already.
async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, Status> {
    let polled = body.poll_data(&mut Context::from_waker(std::task::Waker::noop()));
    let ready = match polled {
        Poll::Ready(ready) => ready,
        // A timer is only worth its price where there is something to wait for.
        Poll::Pending => timeout(limits::RECEIVE_STALL, body.data()).await.map_err(|_| {
            Status::new(Code::Unknown, "instar: the request did not arrive in time")
        })?,
    };
    match ready {
        Some(Ok(chunk)) => Ok(Some(chunk)),
        Some(Err(error)) => Err(Status::new(Code::Cancelled, error.to_string())),
        None => Ok(None),
    }
}

pub(crate) fn release(body: &mut RecvStream, bytes: usize) {
    // It fails for a stream that is gone, which the next use of it says more clearly.
    let _ = body.flow_control().release_capacity(bytes);
}

/// The client has gone away, or does not read: there is nobody to tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gone;

impl From<h2::Error> for Gone {
    fn from(_: h2::Error) -> Gone {
        Gone
    }
}

/// The sending half of a call.
pub(crate) struct Responder<'a> {
    /// The client's own, subtype included.
    content_type: HeaderValue,
    response: SendResponse<Bytes>,
    /// There once the headers are sent, unless it is lent.
    stream: Option<SendStream<Bytes>>,
    lent: Option<Lent>,
    /// Whether a message has been sent in part.
    is_mid_message: bool,
    unread: &'a Unread,
    /// Counts what is sent.
    meter: Call<'a>,
}

impl<'a> Responder<'a> {
    pub(crate) fn new(
        response: SendResponse<Bytes>,
        unread: &'a Unread,
        meter: Call<'a>,
    ) -> Responder<'a> {
        Responder {
            content_type: GRPC,
            response,
            stream: None,
            lent: None,
            is_mid_message: false,
            unread,
            meter,
        }
    }

    /// Answers with the client's subtype of `application/grpc`.
    pub(crate) fn set_subtype(&mut self, subtype: &[u8]) {
        let content_type = [GRPC.as_bytes(), b"+", subtype].concat();
        self.content_type = HeaderValue::from_bytes(&content_type).unwrap_or(GRPC);
    }

    pub(crate) fn unread(&self) -> &'a Unread {
        self.unread
    }

    /// Ready when the client has given the call up.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut lent = self.lent.as_ref().map(Lent::stream);
        let polled = match lent.as_deref_mut().unwrap_or(&mut self.stream) {
            Some(stream) => stream.poll_reset(cx),
            None => self.response.poll_reset(cx),
        };
        polled.map(|_| ())
    }

    /// Lets somebody else send, until anything is sent here. None if nothing was, since the call began or the last loan.
    pub(crate) fn lend(&mut self) -> Option<Loan> {
        let (loan, lent) = Loan::new(self.stream.take()?, self.meter.sent_messages());
        self.lent = Some(lent);
        Some(loan)
    }

    fn take_back(&mut self) {
        if let Some(lent) = self.lent.take() {
            self.stream = lent.stream().take();
        }
    }

    /// What messages go out on. The headers go before the first one.
    fn stream(&mut self) -> Result<&mut SendStream<Bytes>, Gone> {
        self.take_back();
        if self.stream.is_none() {
            let headers = HeaderMap::with_capacity(1);
            let response = response_with(StatusCode::OK, &self.content_type, headers);
            self.stream = Some(self.response.send_response(response, false)?);
        }
        self.stream.as_mut().ok_or(Gone)
    }

    /// Sends one message of the response, as soon as the client has room for it.
    pub(crate) async fn message(&mut self, frame: Frame) -> Result<(), Gone> {
        self.meter.sent(frame.bytes().saturating_sub(FRAME_PREFIX_BYTES));
        if frame.bytes() <= limits::SMALL_MESSAGE_BYTES {
            let stream = self.stream()?;
            let mut rest = frame.head;
            let piece_bytes = if rest.len() <= IN_PIECES_BYTES { PIECE_BYTES } else { rest.len() };
            while rest.len() > piece_bytes {
                stream.send_data(rest.split_to(piece_bytes), false)?;
            }
            stream.send_data(rest, false)?;
            return Ok(());
        }
        let _waiting = self.unread.add(frame.bytes());
        self.is_mid_message = true;
        let stream = self.stream()?;
        for part in [frame.head, frame.body] {
            let sent = send_when_there_is_room(stream, part).await;
            if sent.is_err() {
                stream.send_reset(Reason::CANCEL);
                return sent;
            }
        }
        self.is_mid_message = false;
        Ok(())
    }

    /// Sends a message, as far as there is room for it. Not ready: what is left in the frame is to be sent.
    pub(crate) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        frame: &mut Frame,
    ) -> Poll<Result<(), Gone>> {
        for part in [&mut frame.head, &mut frame.body] {
            while !part.is_empty() {
                let stream = self.stream()?;
                stream.reserve_capacity(part.len().min(limits::SEND_BUFFER_BYTES));
                let room = match stream.capacity() {
                    0 => ready!(stream.poll_capacity(cx)).ok_or(Gone)??,
                    room => room,
                };
                if room > 0 {
                    stream.send_data(part.split_to(room.min(part.len())), false)?;
                    self.is_mid_message = true;
                }
            }
        }
        self.is_mid_message = false;
        Poll::Ready(Ok(()))
    }

    /// To be told of each message that goes by `poll_send`, before it does.
    pub(crate) fn count(&self, bytes: usize) {
        self.meter.sent(bytes);
    }

    /// Ends the call.
    ///
    /// Only a deadline ends one in the middle of a message. Trailers there would make a client report a truncated message
    /// instead of the status, so the stream is reset: grpc-go reports a reset after its deadline as `DeadlineExceeded`.
    pub(crate) fn finish(mut self, result: Result<(), Status>) {
        if self.is_mid_message {
            return self.reset();
        }
        self.take_back();
        let trailers = match &result {
            Ok(()) => ok_trailers(),
            Err(status) => status_headers(status),
        };
        // What fails here fails because the client is gone.
        let _ = match self.stream {
            Some(mut stream) => stream.send_trailers(trailers),
            None => {
                let response = response_with(StatusCode::OK, &self.content_type, trailers);
                self.response.send_response(response, true).map(|_| ())
            }
        };
    }

    /// Refuses a request that is no gRPC, or not right as such: with an HTTP status, before it is looked at further.
    pub(crate) fn refuse(mut self, code: StatusCode, status: &Status) {
        let response = response_with(code, &self.content_type, status_headers(status));
        let _ = self.response.send_response(response, true);
    }

    /// Breaks the call off.
    pub(crate) fn reset(mut self) {
        self.take_back();
        match &mut self.stream {
            Some(stream) => stream.send_reset(Reason::CANCEL),
            None => self.response.send_reset(Reason::CANCEL),
        }
    }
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

/// Hands bytes to HTTP/2 only as far as the client's window goes, so that they wait here, where they are counted.
pub(crate) async fn send_when_there_is_room(
    stream: &mut SendStream<Bytes>,
    mut bytes: Bytes,
) -> Result<(), Gone> {
    while !bytes.is_empty() {
        stream.reserve_capacity(bytes.len().min(limits::SEND_BUFFER_BYTES));
        let room = match stream.capacity() {
            0 => timeout(limits::SEND_STALL, poll_fn(|cx| stream.poll_capacity(cx)))
                .await
                .map_err(|_| Gone)?
                .ok_or(Gone)??,
            room => room,
        };
        stream.send_data(bytes.split_to(room.min(bytes.len())), false)?;
    }
    Ok(())
}

/// Reads `grpc-timeout`.
///
/// # Errors
/// What is wrong with it, in the words of grpc-go.
pub(crate) fn parse_timeout(value: &HeaderValue) -> Result<Duration, String> {
    let text = String::from_utf8_lossy(value.as_bytes());
    let size = text.len();
    if size < 2 {
        return Err(format!("transport: timeout string is too short: {text:?}"));
    }
    if size > 9 {
        return Err(format!("transport: timeout string is too long: {text:?}"));
    }
    let unit: fn(u64) -> Duration = match text.as_bytes()[size - 1] {
        b'H' => |hours| Duration::from_secs(hours * 3600),
        b'M' => |minutes| Duration::from_secs(minutes * 60),
        b'S' => Duration::from_secs,
        b'm' => Duration::from_millis,
        b'u' => Duration::from_micros,
        b'n' => Duration::from_nanos,
        _ => return Err(format!("transport: timeout unit is not recognized: {text:?}")),
    };
    let digits = text.get(..size - 1).unwrap_or_default();
    match digits.parse::<u64>() {
        Ok(amount) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(unit(amount)),
        _ => Err(format!("strconv.ParseUint: parsing {digits:?}: invalid syntax")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_go_reads_them() {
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
            assert_eq!(read(text), Err(message.to_owned()));
        }
        assert!(parse_timeout(&HeaderValue::from_bytes(b"\xff\xff").unwrap()).is_err());
    }
}
