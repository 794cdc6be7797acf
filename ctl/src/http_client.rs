//! Connects hyper's HTTP/1 client to an endpoint. A member serves HTTP/1 before it serves gRPC, and
//! without a quorum.

use std::error::Error;
use std::io::{self, ErrorKind};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use crate::failure::innermost;
use crate::settings::{Settings, authority, is_socket};

/// The longest body. The metrics are the largest.
const BODY_BYTES_MAX: usize = 16 << 20;

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub async fn connect(settings: &Settings, endpoint: &str) -> io::Result<Box<dyn Stream>> {
    if is_socket(endpoint) {
        return Err(io::Error::new(ErrorKind::Unsupported, "it is a Unix socket"));
    }
    let authority = authority(endpoint);
    let stream = TcpStream::connect(&authority).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = settings.tls_for(endpoint).map_err(io::Error::other)? else {
        return Ok(Box::new(stream));
    };
    let host = authority.rsplit_once(':').map_or(&*authority, |(host, _)| host);
    Ok(Box::new(tls.secure_http1(host.trim_matches(['[', ']']), stream).await?))
}

/// Sends a GET on a new connection.
pub async fn get(settings: &Settings, endpoint: &str, path: &str) -> io::Result<Response<String>> {
    let request = Request::get(path).header(HOST, authority(endpoint)).body(Empty::<Bytes>::new());
    let request = request.map_err(io::Error::other)?;
    let stream = TokioIo::new(connect(settings, endpoint).await?);
    let (mut sender, mut connection) = http1::handshake(stream).await.map_err(|it| cause(&it))?;
    let exchange = async {
        let (head, body) =
            sender.send_request(request).await.map_err(|it| cause(&it))?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|it| cause(&*it))?;
        Ok(Response::from_parts(head, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
    };
    let response = tokio::select! {
        biased;
        Err(error) = &mut connection => Err(cause(&error)),
        response = exchange => response,
    };
    let is_closed =
        |it: &io::Error| matches!(it.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
    if response.as_ref().is_err_and(is_closed) {
        // The server may have said why it closed the connection, in a TLS alert.
        connection.into_parts().io.into_inner().read_buf(&mut Vec::new()).await?;
    }
    response
}

/// The root cause of one of hyper's errors, which say little themselves.
pub fn cause(error: &(dyn Error + 'static)) -> io::Error {
    let os_error = error.source().and_then(|it| it.downcast_ref::<io::Error>()?.raw_os_error());
    os_error.map_or_else(|| io::Error::other(innermost(error)), io::Error::from_raw_os_error)
}
