//! Low-level clients: raw TCP, HTTP/1.1, and gRPC over bare HTTP/2, for requests that a gRPC client
//! cannot send.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// How long a server may take to respond or close the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of response bytes to read.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Sends bytes, then reads until the server closes the connection, the size limit is reached, or
/// `timeout` elapses.
pub async fn exchange(address: &str, sent: &[u8], timeout: Duration) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await.context("connect")?;
    // The server may close the connection before it has read everything.
    drop(stream.write_all(sent).await);
    let mut response = Vec::new();
    let mut limited = stream.take(RESPONSE_BYTES_MAX);
    drop(tokio::time::timeout(timeout, limited.read_to_end(&mut response)).await);
    Ok(response)
}

/// The status and body of an HTTP/1.1 response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Http {
    pub status: String,
    pub body: String,
}

impl Http {
    pub fn sort_lines(&mut self) {
        let mut lines: Vec<&str> = self.body.lines().collect();
        lines.sort_unstable();
        self.body = lines.join("\n");
    }
}

/// Sends an HTTP/1.1 request without a body.
pub async fn http(address: &str, method: &str, path: &str) -> Result<Http> {
    let request =
        format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let response = exchange(address, request.as_bytes(), RESPONSE_TIMEOUT).await?;
    headed(&response).map(|HttpResponse { status, body, .. }| Http { status, body })
}

/// An HTTP/1.1 response with its headers. Header names are lower case.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

/// Sends an HTTP/1.1 request. `Host` defaults to the address.
pub async fn http_with(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<HttpResponse> {
    let host = headers.iter().find(|(name, _)| *name == "Host").map_or(address, |(_, host)| host);
    let mut request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    for (name, value) in headers.iter().filter(|(name, _)| *name != "Host") {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str(&format!("\r\n{body}"));
    headed(&exchange(address, request.as_bytes(), RESPONSE_TIMEOUT).await?)
}

/// Posts to a streaming endpoint of the JSON gateway, and returns the first `count` lines without
/// waiting for the stream to end. `connection` is the value of the header of that name.
pub async fn first_lines(
    address: &str,
    connection: &str,
    path: &str,
    body: &str,
    count: usize,
) -> Result<HttpResponse> {
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: {connection}\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );
    let mut stream = TcpStream::connect(address).await.context("connect")?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    let reading = async {
        loop {
            if let Ok(mut headed) = headed(&response)
                && headed.body.matches('\n').count() >= count
            {
                headed.body = headed.body.split_inclusive('\n').take(count).collect();
                return anyhow::Ok(headed);
            }
            anyhow::ensure!(stream.read_buf(&mut response).await? > 0, "the stream has ended");
        }
    };
    let read = tokio::time::timeout(RESPONSE_TIMEOUT, reading).await;
    let describe =
        || format!("{count} lines of {path} {body}: {}", String::from_utf8_lossy(&response));
    read.unwrap_or_else(|_| Err(anyhow::anyhow!("timed out"))).with_context(describe)
}

/// Parses a response that may be incomplete.
fn headed(response: &[u8]) -> Result<HttpResponse> {
    let text = String::from_utf8_lossy(response).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").context("incomplete response header")?;
    let mut lines = head.lines();
    let status =
        lines.next().and_then(|line| line.split_whitespace().nth(1)).context("no status")?;
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.to_lowercase(), value.trim().to_owned()))
    };
    let headers: Vec<(String, String)> = lines.filter_map(header).collect();
    let chunked = headers.iter().any(|(name, _)| name == "transfer-encoding");
    let body = if chunked { unchunk(body) } else { body.to_owned() };
    Ok(HttpResponse { status: status.to_owned(), headers, body })
}

fn unchunk(mut rest: &str) -> String {
    let mut body = String::new();
    while let Some((length, after)) = rest.split_once("\r\n") {
        let length = usize::from_str_radix(length.trim(), 16).unwrap_or(0);
        if length == 0 || after.len() < length {
            break;
        }
        body.push_str(&after[..length]);
        rest = after[length..].trim_start_matches("\r\n");
    }
    body
}

/// Frames a gRPC message: the compression flag (off), the length, and the bytes.
pub fn framed(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(message.len() as u32);
    frame.put_slice(message);
    frame.freeze()
}

/// The bytes of an HTTP/2 connection with one request: this header block, and an empty message.
pub fn http2_request(block: &[u8]) -> Vec<u8> {
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let frames = [frame(4, 0, 0, b""), frame(1, 4, 1, block), frame(0, 1, 1, &framed(b""))];
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frames.concat()[..]].concat()
}

/// Makes gRPC's health check with the `:authority` of a client that has two addresses, which the
/// `h2` crate cannot send. Fails unless the server says that it is serving.
pub async fn check_health_with_two_addresses(address: &str) -> Result<()> {
    let block =
        b"\x83\x86\x01\x07a:1,b:2\x04\x1c/grpc.health.v1.Health/Check\x5f\x10application/grpc";
    let serving = framed(b"\x08\x01");
    let mut stream = TcpStream::connect(address).await.context("connect")?;
    stream.write_all(&http2_request(block)).await?;
    let mut response = Vec::new();
    while !response.windows(serving.len()).any(|part| part == serving) {
        let read = tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_buf(&mut response)).await;
        anyhow::ensure!(matches!(read, Ok(Ok(1..))), "no health status in {response:?}");
    }
    Ok(())
}

/// Opens an HTTP/2 connection. The task that drives it ends when it closes.
pub async fn h2_connect(address: &str) -> Result<h2::client::SendRequest<Bytes>> {
    let stream = TcpStream::connect(address).await.context("connect")?;
    // By default h2 closes a connection on which a hundred small responses wait to be read.
    let handshake = h2::client::Builder::new().data_frame_budget(usize::MAX / 2).handshake(stream);
    let (sender, connection) = handshake.await.context("handshake")?;
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

/// The headers of a gRPC request.
pub fn grpc_request(address: &str, path: &str) -> Result<http::Request<()>> {
    let uri = format!("http://{address}{path}");
    let request = http::Request::post(uri).header("te", "trailers");
    Ok(request.header("content-type", "application/grpc").body(())?)
}

/// Sends `body` as a gRPC request. Returns `grpc-status` and `grpc-message`, or the error that
/// ended the stream.
pub async fn grpc_status(address: &str, path: &str, body: Bytes) -> Result<String> {
    grpc_status_of(address, grpc_request(address, path)?, body).await
}

/// Like `grpc_status`, with custom request headers.
pub async fn grpc_status_of(
    address: &str,
    request: http::Request<()>,
    body: Bytes,
) -> Result<String> {
    let call = async {
        let mut sender = h2_connect(address).await?.ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        // The server may already have responded to the headers and closed the stream.
        drop(stream.send_data(body, true));
        let mut response = response.await?;
        let mut headers = response.headers().clone();
        // A trailers-only response may be followed by a reset, which adds no information.
        if !headers.contains_key("grpc-status") {
            while let Some(data) = response.body_mut().data().await {
                response.body_mut().flow_control().release_capacity(data?.len())?;
            }
            headers.extend(response.body_mut().trailers().await?.unwrap_or_default());
        }
        let text = |name| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or("-").to_owned();
        anyhow::Ok(format!("{} {}", text("grpc-status"), text("grpc-message")))
    };
    match tokio::time::timeout(RESPONSE_TIMEOUT, call).await {
        Err(_) => anyhow::bail!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
        Ok(response) => Ok(response.unwrap_or_else(|error| format!("stream failed: {error}"))),
    }
}
