//! A minimal HTTP/1 client. For an endpoint that serves gRPC over TLS, see `Client::http_get`.

use std::io;

use instar_net::discovery::Tls;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends a GET to `host:port`. Returns up to `bytes_max` of the raw response, including headers.
pub async fn get(authority: &str, path: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
    exchange(TcpStream::connect(authority).await?, authority, path, bytes_max).await
}

/// Like `get`, over TLS.
pub async fn get_secured(
    tls: &Tls,
    authority: &str,
    path: &str,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let stream = TcpStream::connect(authority).await?;
    let stream = tls.secure_http1(host.trim_matches(['[', ']']), stream).await?;
    exchange(stream, authority, path, bytes_max).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    authority: &str,
    path: &str,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    // With HTTP/1.0 the body is not chunked, and the server closes the connection after it.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {authority}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    stream.take(bytes_max as u64).read_to_end(&mut response).await?;
    Ok(response)
}
