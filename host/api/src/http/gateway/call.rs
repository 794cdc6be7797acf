//! One gateway call: converts JSON requests to gRPC messages, and the responses back to JSON.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, stream};
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::BodyExt;
use hyper::body::Body;
use instar_apply::Fields;
use instar_config::logging;
use instar_node::scheduler::{Refused, hold_until_sent};
use instar_runtime::{ResponseMemory, Shortage};
use percent_encoding::percent_decode_str;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::json::{self, Values};
use super::routes::Route;
use crate::backend::RequestError;
use crate::grpc::call::parse_timeout;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::FRAME_PREFIX_BYTES;
use crate::http::loopback::Loopback;
use crate::http::response::BoxedBody;
use crate::limits;

/// The source of a call's JSON requests.
pub(crate) struct Source {
    chunks: Chunks,
    values: Values,
}

enum Chunks {
    Http(BoxedBody),
    Websocket(mpsc::Receiver<Bytes>),
}

impl Source {
    pub(crate) fn http(body: BoxedBody, max_bytes: usize) -> Source {
        Source { chunks: Chunks::Http(body), values: Values::new(max_bytes) }
    }

    pub(crate) fn websocket(messages: mpsc::Receiver<Bytes>, max_bytes: usize) -> Source {
        Source { chunks: Chunks::Websocket(messages), values: Values::new(max_bytes) }
    }

    /// The next JSON value, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(value) = self.values.next_value()? {
                return Ok(Some(value));
            }
            match self.chunk().await? {
                Some(chunk) => self.values.push(&chunk),
                None => return self.values.end().map(|()| None),
            }
        }
    }

    /// Reads and ignores the rest of a body, which may be only its last chunk. A connection with an unread body
    /// must be closed after the response.
    async fn skip_rest(&mut self) {
        let Chunks::Http(body) = &mut self.chunks else { return };
        if !body.is_end_stream() {
            let skip = async { while let Some(Ok(_)) = body.frame().await {} };
            drop(tokio::time::timeout(limits::GATEWAY_BODY_REST, skip).await);
        }
    }

    /// Fails if the body breaks off. Between two values, the JSON scanner could not tell.
    async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        match &mut self.chunks {
            Chunks::Websocket(messages) => Ok(messages.recv().await),
            Chunks::Http(body) => loop {
                let Some(frame) = body.frame().await else { return Ok(None) };
                let frame = frame.map_err(|_| Status::new(Code::InvalidArgument, "unexpected EOF"));
                match frame?.into_data() {
                    Ok(data) => return Ok(Some(data)),
                    // Trailers are ignored.
                    Err(_) => {}
                }
            },
        }
    }
}

/// One line of a streamed response.
pub(crate) enum Line {
    /// Includes the newline.
    Result(Bytes),
    /// Always the last line.
    Error(Status),
}

/// A call in flight.
pub(crate) struct GatewayCall {
    route: &'static Route,
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    deadline: Deadline,
    memory: Arc<ResponseMemory>,
}

/// When the call's `grpc-timeout` passes, if it has one.
#[derive(Clone, Copy)]
struct Deadline(Option<Instant>);

impl Deadline {
    fn of(metadata: &HeaderMap) -> Deadline {
        let timeout = metadata.get("grpc-timeout").and_then(|value| parse_timeout(value).ok());
        Deadline(timeout.and_then(|timeout| Instant::now().checked_add(timeout)))
    }

    /// The status of a broken stream. The server resets a stream whose deadline passes in the
    /// middle of a message.
    fn explain(self, error: h2::Error) -> Status {
        match self.0 {
            Some(deadline) if error.is_reset() && deadline <= Instant::now() => {
                Status::new(Code::DeadlineExceeded, "context deadline exceeded")
            }
            _ => broken(error),
        }
    }
}

fn broken(error: h2::Error) -> Status {
    Status::new(Code::Unavailable, error.to_string())
}

impl GatewayCall {
    pub(crate) async fn open(
        loopback: &Loopback,
        route: &'static Route,
        metadata: HeaderMap,
    ) -> Result<GatewayCall, Status> {
        let mut sender = loopback.sender().await?;
        let deadline = Deadline::of(&metadata);
        let mut head = Request::new(());
        *head.method_mut() = http::Method::POST;
        *head.uri_mut() = format!("http://localhost{}", route.grpc_path)
            .parse()
            .map_err(|_| Status::new(Code::Internal, "the gRPC method path is not a valid URI"))?;
        *head.headers_mut() = metadata;
        let headers = head.headers_mut();
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        headers.insert("te", HeaderValue::from_static("trailers"));
        let (response, requests) = sender.send_request(head, false).map_err(broken)?;
        Ok(GatewayCall { route, requests, response, deadline, memory: loopback.memory.clone() })
    }

    /// Sends the single request. Anything after the first JSON value is ignored.
    async fn send_one(&mut self, source: &mut Source) -> Result<(), Status> {
        let value = source.next().await?.unwrap_or_else(|| Bytes::from_static(b"{}"));
        let message = json::decode(self.route.method.input(), &value)?;
        send(&mut self.requests, Some(message), true).await;
        Ok(())
    }

    /// Sends all requests of an upload. An invalid or truncated one cancels the call: if the stream
    /// ended normally, the server would store the part that it has.
    async fn send_upload(&mut self, source: &mut Source) -> Result<(), Status> {
        let sent = send_values(self.route, source, &mut self.requests).await;
        match sent {
            Ok(()) => send(&mut self.requests, None, true).await,
            Err(_) => self.requests.send_reset(Reason::CANCEL),
        }
        sent
    }

    /// Runs a call with one encoded request, and returns the encoded responses.
    pub(crate) async fn encoded(
        mut self,
        request: Bytes,
    ) -> Result<impl Stream<Item = Result<Bytes, Status>>, Status> {
        send(&mut self.requests, Some(request), true).await;
        let messages = Messages::of(self.response, self.deadline).await?;
        Ok(stream::try_unfold(messages, |mut messages| async move {
            Ok(messages.next().await?.map(|message| (message, messages)))
        }))
    }

    /// Runs a call that has one response.
    pub(crate) async fn unary(mut self, mut source: Source) -> Result<Bytes, Status> {
        if self.route.method.is_client_streaming() {
            self.send_upload(&mut source).await?
        } else {
            self.send_one(&mut source).await?
        }
        source.skip_rest().await;
        let mut messages = Messages::of(self.response, self.deadline).await?;
        let first = messages.next_json(self.route, &self.memory).await?;
        // The status follows the message.
        while messages.next().await?.is_some() {}
        first.ok_or_else(|| Status::new(Code::Internal, "empty response"))
    }

    /// Runs a call that streams responses. It ends when the receiver is dropped.
    pub(crate) async fn stream(
        mut self,
        mut source: Source,
    ) -> Result<mpsc::Receiver<Line>, Status> {
        let (lines, receiver) = mpsc::channel(limits::GATEWAY_LINES);
        let route = self.route;
        // Dropping this aborts the sending task.
        let mut sending = JoinSet::new();
        if route.method.is_client_streaming() {
            sending.spawn(send_all(route, source, self.requests));
        } else {
            self.send_one(&mut source).await?;
        }
        let messages = Messages::of(self.response, self.deadline);
        tokio::spawn(async move {
            let _sending = sending;
            tokio::select! {
                () = lines.closed() => {}
                () = receive_all(route, messages, &self.memory, &lines) => {}
            }
        });
        Ok(receiver)
    }
}

/// Sends every value. As in grpc-gateway, an invalid one ends the request stream but not the call.
async fn send_all(route: &Route, mut source: Source, mut requests: SendStream<Bytes>) {
    if let Err(status) = send_values(route, &mut source, &mut requests).await {
        logging::debug!(error = status.message, "invalid request on a gateway stream");
    }
    send(&mut requests, None, true).await;
}

/// Sends values until the source ends or one is invalid. The stream stays open.
async fn send_values(
    route: &Route,
    source: &mut Source,
    requests: &mut SendStream<Bytes>,
) -> Result<(), Status> {
    while let Some(value) = source.next().await? {
        send(requests, Some(json::decode(route.method.input(), &value)?), false).await;
    }
    Ok(())
}

/// Sends a message as flow control allows. If the call has ended, its response reports why.
async fn send(requests: &mut SendStream<Bytes>, message: Option<Bytes>, is_last: bool) {
    let mut frame = BytesMut::new();
    if let Some(message) = message {
        frame.reserve(FRAME_PREFIX_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
        frame.extend_from_slice(&message);
    }
    let mut frame = frame.freeze();
    while !frame.is_empty() {
        requests.reserve_capacity(frame.len());
        let room = match poll_fn(|cx| requests.poll_capacity(cx)).await {
            Some(Ok(room)) => room,
            Some(Err(_)) | None => return,
        };
        let part = frame.split_to(room.min(frame.len()));
        if requests.send_data(part, is_last && frame.is_empty()).is_err() {
            return;
        }
    }
    if is_last && requests.send_data(Bytes::new(), true).is_err() {
        // The last chunk already ended the stream.
    }
}

async fn receive_all(
    route: &Route,
    messages: impl Future<Output = Result<Messages, Status>>,
    memory: &Arc<ResponseMemory>,
    lines: &mpsc::Sender<Line>,
) {
    let received = async {
        let mut messages = messages.await?;
        while let Some(json) = messages.next_json(route, memory).await? {
            // The line is a copy, which the claim of the JSON covers.
            let line = hold_until_sent(json::result_line(&json), json);
            if lines.send(Line::Result(line)).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    if let Err(status) = received.await {
        // The receiver may have been dropped.
        drop(lines.send(Line::Error(status)).await);
    }
}

/// The messages of a response.
struct Messages {
    headers: HeaderMap,
    body: RecvStream,
    buffer: BytesMut,
    deadline: Deadline,
}

impl Messages {
    async fn of(response: ResponseFuture, deadline: Deadline) -> Result<Messages, Status> {
        let (head, body) = response.await.map_err(|error| deadline.explain(error))?.into_parts();
        Ok(Messages { headers: head.headers, body, buffer: BytesMut::new(), deadline })
    }

    /// The next message, or `None` at the end of a successful call.
    ///
    /// # Errors
    /// The status of a failed call.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.next_checked(|_| Ok(())).await
    }

    /// The next message as JSON, which takes several times the message's memory.
    async fn next_json(
        &mut self,
        route: &Route,
        memory: &Arc<ResponseMemory>,
    ) -> Result<Option<Bytes>, Status> {
        let claim = memory.claim();
        let take = |bytes| {
            claim.take(bytes);
            match claim.end_attempt() {
                None => Ok(()),
                Some(Shortage::Taken { .. }) => Err(RequestError::from(Refused::NoMemory).into()),
                Some(Shortage::TooLarge) => Err(Status::from(RequestError::read_too_large(
                    "the response is too large for this member's memory as JSON",
                ))),
            }
        };
        let message =
            self.next_checked(|bytes| take(bytes * limits::GATEWAY_BYTES_PER_BYTE)).await?;
        let Some(message) = message else { return Ok(None) };
        take(Fields(&message).count() * limits::GATEWAY_BYTES_PER_FIELD)?;
        let json = json::encode(route.method.output(), message)?;
        claim.shrink_to(2 * json.len());
        Ok(Some(hold_until_sent(json.into(), claim)))
    }

    /// Calls `check` with the size of the message, before it is buffered.
    async fn next_checked(
        &mut self,
        check: impl FnOnce(usize) -> Result<(), Status>,
    ) -> Result<Option<Bytes>, Status> {
        let mut check = Some(check);
        loop {
            if let Some([_, length @ ..]) = self.buffer.first_chunk::<FRAME_PREFIX_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if let Some(check) = check.take() {
                    check(length)?;
                    self.buffer
                        .reserve((FRAME_PREFIX_BYTES + length).saturating_sub(self.buffer.len()));
                }
                if self.buffer.len() >= FRAME_PREFIX_BYTES + length {
                    let mut message = self.buffer.split_to(FRAME_PREFIX_BYTES + length);
                    return Ok(Some(message.split_off(FRAME_PREFIX_BYTES).freeze()));
                }
            }
            match self.body.data().await {
                Some(chunk) => {
                    let chunk = chunk.map_err(|error| self.deadline.explain(error))?;
                    self.body.flow_control().release_capacity(chunk.len()).map_err(broken)?;
                    self.buffer.extend_from_slice(&chunk);
                }
                None => break,
            }
        }
        let trailers = self.body.trailers().await.map_err(broken)?;
        status(trailers.as_ref().unwrap_or(&self.headers)).map(|()| None)
    }
}

/// Parses the status in the trailers.
fn status(trailers: &HeaderMap) -> Result<(), Status> {
    let text = |name| trailers.get(name).map_or("", |value| value.to_str().unwrap_or_default());
    match text("grpc-status").parse() {
        Ok(0) => Ok(()),
        Ok(code) => {
            let message = percent_decode_str(text("grpc-message")).decode_utf8_lossy().into_owned();
            Err(Status { code, message })
        }
        Err(_) => Err(Status::new(Code::Internal, "the call ended without a status")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reset_after_deadline_is_deadline_exceeded() {
        let (near, far) = tokio::io::duplex(1 << 10);
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            while let Some(Ok((_, mut response))) = server.accept().await {
                response.send_reset(h2::Reason::CANCEL);
            }
        });
        let (client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        for (timeout, code) in [("0n", Code::DeadlineExceeded), ("1H", Code::Unavailable)] {
            let request = Request::post("http://server/").header("grpc-timeout", timeout);
            let request = request.body(()).unwrap();
            let deadline = Deadline::of(request.headers());
            let mut client = client.clone().ready().await.unwrap();
            let (response, _requests) = client.send_request(request, false).unwrap();
            let status = Messages::of(response, deadline).await.err().unwrap();
            assert_eq!(status.code, code as u32);
        }
    }

    #[test]
    fn status_messages_round_trip() {
        for message in ["", "etcdserver: no leader", "100%", "\u{e4}\n%41"] {
            let sent = Status::new(Code::Unknown, message);
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", sent.code_header());
            trailers.insert("grpc-message", sent.message_header().unwrap());
            assert_eq!(status(&trailers), Err(sent));
        }
    }
}
