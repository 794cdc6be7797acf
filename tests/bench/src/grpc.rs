//! The benchmark's client: gRPC calls directly on `h2`.
//!
//! It shares the cores with the servers, so it has no channel, service stack or codec, and can
//! discard a large response as it arrives.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Request};
use instar_net::tls::Connector;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// A message's header: a compression flag and a four-byte length.
pub const FRAME_BYTES: usize = 5;
/// Flow-control windows large enough that a server never waits for this client.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// An error status from the server. Unlike after any other error, the run can go on.
#[derive(Debug, thiserror::Error)]
#[error("code {code}: {message}")]
pub struct Rejected {
    code: String,
    pub message: String,
}

/// Encodes a message with its header.
pub fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(FRAME_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(length as u32);
    message.encode_raw(&mut frame);
    frame.freeze()
}

/// How to reach a member.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    pub socket: SocketAddr,
    pub tls: Option<&'static Connector>,
}

#[cfg(test)]
impl Endpoint {
    pub fn plain(socket: SocketAddr) -> Self {
        Self { socket, tls: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.socket)
    }
}

/// One connection. Clones share it.
#[derive(Clone)]
pub struct Api {
    sender: SendRequest<Bytes>,
    pub address: Endpoint,
    token: Option<HeaderValue>,
}

impl Api {
    /// A task of the current runtime drives the connection.
    pub async fn connect(address: Endpoint) -> Result<Self> {
        let socket = TcpStream::connect(address.socket).await.context(address)?;
        socket.set_nodelay(true)?;
        match address.tls {
            Some(tls) => Self::over(tls.connect("localhost", socket).await?, address).await,
            None => Self::over(socket, address).await,
        }
    }

    async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: Endpoint,
    ) -> Result<Self> {
        let (sender, connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(socket)
            .await?;
        // A connection error reaches every call on it, so the task's result can be ignored.
        tokio::spawn(connection);
        Ok(Self { sender, address, token: None })
    }

    /// The same connection, for the user of this token.
    pub fn with_token(self, token: &str) -> Result<Self> {
        Ok(Self { token: Some(token.parse()?), ..self })
    }

    /// A new connection for the same user.
    pub async fn connect_to(&self, address: Endpoint) -> Result<Self> {
        Ok(Self { token: self.token.clone(), ..Self::connect(address).await? })
    }

    /// Opens `count` connections, to the members in turn.
    pub async fn connect_all(members: &[Endpoint], count: usize) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for &member in members.iter().cycle().take(count) {
            all.push(Self::connect(member).await?);
        }
        Ok(all)
    }

    pub fn method(&self, path: &str) -> Result<Method> {
        let mut head = Request::post(format!("{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        if let Some(token) = &self.token {
            head.headers_mut().insert("token", token.clone());
        }
        Ok(Method { sender: self.sender.clone(), head })
    }

    pub async fn call<T: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<T> {
        Ok(T::decode(self.method(path)?.call(framed(request)).await?)?)
    }

    /// Opens a bidirectional stream with its first message.
    pub async fn open(&self, path: &str, request: &impl Message) -> Result<Stream> {
        self.method(path)?.start(framed(request), false).await
    }

    /// Calls a method that has one request and a stream of responses.
    pub async fn download(&self, path: &str, request: &impl Message) -> Result<Stream> {
        self.method(path)?.start(framed(request), true).await
    }

    /// Sends a request to a server that is not gRPC. Any status but a success is `Rejected`.
    pub async fn send_json(
        &self,
        method: http::Method,
        path: &str,
        body: &serde_json::Value,
    ) -> Result<()> {
        let head = Request::builder().method(method).uri(format!("{}{path}", self.address));
        let mut head = head.header("content-type", "application/json").body(())?;
        head.headers_mut().extend(self.token.clone().map(|it| (http::header::AUTHORIZATION, it)));
        let (response, mut sender) =
            self.sender.clone().ready().await?.send_request(head, false)?;
        // The server may respond before it has read the request.
        _ = sender.send_data(body.to_string().into(), true);
        let (head, mut body) = response.await?.into_parts();
        let mut message = String::new();
        while let Some(Ok(chunk)) = body.data().await {
            body.flow_control().release_capacity(chunk.len())?;
            message += &String::from_utf8_lossy(&chunk);
        }
        ensure!(head.status.is_success(), Rejected { code: head.status.to_string(), message });
        Ok(())
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse> {
        self.call(RANGE, request).await
    }

    /// The current revision, from a linearizable read of a key that does not exist.
    pub async fn revision(&self) -> Result<i64> {
        let probe = RangeRequest { key: "/registry".into(), limit: 1, ..Default::default() };
        Ok(self.range(&probe).await?.header.unwrap_or_default().revision)
    }
}

/// One method on one connection. It saves building the request head for each call.
#[derive(Clone)]
pub struct Method {
    sender: SendRequest<Bytes>,
    head: Request<()>,
}

impl Method {
    /// Sends framed messages, and returns the only response.
    pub async fn call(&mut self, frames: Bytes) -> Result<Bytes> {
        let mut stream = self.start(frames, true).await?;
        let response = stream.next_message().await?.context("a call has no response")?;
        ensure!(stream.next_message().await?.is_none(), "a call has two responses");
        Ok(response)
    }

    /// Discards the response as it arrives, and returns its length.
    pub async fn call_and_discard(&mut self, frame: Bytes) -> Result<u64> {
        let (mut stream, mut bytes) = (self.start(frame, true).await?, 0);
        while let Some(chunk) = stream.next_chunk().await? {
            bytes += chunk.len() as u64;
        }
        Ok(bytes)
    }

    async fn start(&mut self, frames: Bytes, is_last: bool) -> Result<Stream> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut sender) = self.sender.send_request(self.head.clone(), false)?;
        sender.send_data(frames, is_last)?;
        Ok(Stream { sender, response, body: None, rest: Bytes::new() })
    }
}

/// A call in progress. Waiting for a message is safe to cancel.
pub struct Stream {
    sender: SendStream<Bytes>,
    /// A server may hold back the response head until its first message.
    response: ResponseFuture,
    body: Option<RecvStream>,
    /// Received bytes that have not yet been returned as messages.
    rest: Bytes,
}

impl Stream {
    pub fn send(&mut self, frame: Bytes) -> Result<()> {
        Ok(self.sender.send_data(frame, false)?)
    }

    /// The next message of a stream that must not end.
    pub async fn next<T: Message + Default>(&mut self) -> Result<T> {
        self.next_or_end().await?.context("the server closed a stream")
    }

    /// The next message, or `None` if the stream has ended with the status OK.
    pub async fn next_or_end<T: Message + Default>(&mut self) -> Result<Option<T>> {
        Ok(self.next_message().await?.map(T::decode).transpose()?)
    }

    async fn next_message(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(message) = take_message(&mut self.rest)? {
                return Ok(Some(message));
            }
            let Some(chunk) = self.next_chunk().await? else {
                ensure!(self.rest.is_empty(), "a response ends within a message");
                return Ok(None);
            };
            self.rest = if self.rest.is_empty() {
                chunk
            } else {
                let mut joined = BytesMut::from(std::mem::take(&mut self.rest));
                joined.put_slice(&chunk);
                joined.freeze()
            };
        }
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let body = match &mut self.body {
            Some(body) => body,
            none => {
                let response = (&mut self.response).await?;
                ensure!(response.status().is_success(), "HTTP status {}", response.status());
                if response.headers().contains_key("grpc-status") {
                    check_status(response.headers())?;
                }
                none.insert(response.into_body())
            }
        };
        let Some(chunk) = body.data().await.transpose()? else {
            return check_status(&body.trailers().await?.unwrap_or_default()).map(|()| None);
        };
        body.flow_control().release_capacity(chunk.len())?;
        Ok(Some(chunk))
    }
}

/// Removes and returns the first message in `rest`, if it is complete.
fn take_message(rest: &mut Bytes) -> Result<Option<Bytes>> {
    let Some(&[flag, a, b, c, d]) = rest.first_chunk::<FRAME_BYTES>() else { return Ok(None) };
    ensure!(flag == 0, "unexpected compression flag {flag}");
    let end = FRAME_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
    Ok((rest.len() >= end).then(|| rest.split_to(end).split_off(FRAME_BYTES)))
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name: &str| {
        let value = headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        value.unwrap_or_default().into_owned()
    };
    match headers.get("grpc-status") {
        Some(status) if status.as_bytes() == b"0" => Ok(()),
        Some(_) => bail!(Rejected { code: text("grpc-status"), message: text("grpc-message") }),
        None => bail!("a response has no grpc-status"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_messages_are_reassembled_in_order() {
        let whole = Bytes::from_static(b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c");
        for cut in 0..=whole.len() {
            let (mut taken, mut rest) = (Vec::new(), whole.slice(..cut));
            while let Some(message) = take_message(&mut rest).expect("good frames") {
                taken.push(message);
            }
            let mut rest = Bytes::from([&rest[..], &whole[cut..]].concat());
            while let Some(message) = take_message(&mut rest).expect("good frames") {
                taken.push(message);
            }
            assert_eq!(taken, ["ab", "", "c"], "cut at {cut}");
            assert!(rest.is_empty());
        }
        take_message(&mut Bytes::from_static(b"\x01\0\0\0\0")).expect_err("compressed");
    }
}
