//! A minimal HTTP/1 client. A member serves HTTP/1 before it serves gRPC, and without a quorum.

use std::io;

use instar_net::discovery::Tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::settings::Settings;

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Sends a GET to `host:port`. Returns up to `bytes_max` of the raw response, including headers.
pub async fn get(authority: &str, path: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
    exchange(TcpStream::connect(authority).await?, authority, path, bytes_max).await
}

/// Like `get`, for an endpoint and with the TLS flags.
pub async fn get_text(
    settings: &Settings,
    endpoint: &str,
    path: &str,
    bytes_max: usize,
) -> io::Result<String> {
    let stream = connect(settings, endpoint).await?;
    let response = exchange(stream, &authority(endpoint), path, bytes_max).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// The status code of a raw response. `None` if it is not HTTP.
pub fn status(response: &str) -> Option<u16> {
    response.strip_prefix("HTTP/")?.split_whitespace().nth(1)?.parse().ok()
}

pub fn is_socket(endpoint: &str) -> bool {
    endpoint.starts_with("unix:") || endpoint.starts_with("unixs:")
}

/// The `host:port` of an endpoint. A bare port means localhost.
pub fn authority(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let authority = rest.split('/').next().unwrap_or_default();
    if authority.starts_with(':') {
        format!("localhost{authority}")
    } else if authority.ends_with(']') || !authority.contains(':') {
        format!("{authority}:{}", if scheme == "https" { 443 } else { 80 })
    } else {
        authority.to_owned()
    }
}

pub async fn connect(settings: &Settings, endpoint: &str) -> io::Result<Box<dyn Stream>> {
    if is_socket(endpoint) {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "it is a Unix socket"));
    }
    let authority = authority(endpoint);
    let stream = TcpStream::connect(&authority).await?;
    stream.set_nodelay(true)?;
    if !settings.is_secure(endpoint) {
        return Ok(Box::new(stream));
    }
    let tls = settings.tls.clone().map_or_else(Tls::by_default, Ok).map_err(io::Error::other)?;
    let host = authority.rsplit_once(':').map_or(&*authority, |(host, _)| host);
    Ok(Box::new(tls.secure_http1(host.trim_matches(['[', ']']), stream).await?))
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    authority: &str,
    path: &str,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    // With HTTP/1.0 the body is not chunked, and the server closes the connection after it.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {authority}\r\n\r\n");
    let sent = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await
    };
    let sent = sent.await;
    // A server that has closed the connection may have said why, in a TLS alert.
    let mut response = Vec::new();
    let mut stream = stream.take(bytes_max as u64);
    // etcd's peer port closes the connection only seconds after the response.
    while !is_complete(&response) && stream.read_buf(&mut response).await? > 0 {}
    sent.map(|()| response)
}

/// Whether a response has as much of its body as its headers announce.
fn is_complete(response: &[u8]) -> bool {
    let Some(end) = response.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
        return false;
    };
    let head = String::from_utf8_lossy(&response[..end]).to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length = length.and_then(|length| length.trim().parse::<usize>().ok());
    length.is_some_and(|length| response.len() - end - 4 >= length)
}
