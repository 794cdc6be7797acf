//! Pages that servers have beside their API, without TLS. With it, `Client::page` reads them.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// What a server at `host:port` answers, or its first bytes: the headers, an empty line, and the page.
pub async fn get(place: &str, path: &str, bytes_max: usize) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(place).await?;
    // By this version a page comes in one piece, and the connection ends with it.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {place}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(bytes_max as u64).read_to_end(&mut answer).await?;
    Ok(answer)
}
