//! A minimal HTTP client for plaintext endpoints. For TLS, see `Client::http_get`.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends a GET to `host:port`. Returns up to `bytes_max` of the raw response, including headers.
pub async fn get(authority: &str, path: &str, bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(authority).await?;
    // With HTTP/1.0 the body is not chunked, and the server closes the connection after it.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {authority}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(bytes_max as u64).read_to_end(&mut response).await?;
    Ok(response)
}
