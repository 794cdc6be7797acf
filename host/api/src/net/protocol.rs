//! How a client's protocol is recognised, and the settings of each. The server and the take-over's forwarder
//! share them, so that a client which one of them serves is served by the other too.

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use instar_config::logging;
use instar_env::tunable;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::timeout;

use super::http2::PREFACE;
use crate::limits;

/// Reads until the protocol is known. Returns those bytes, and whether it is HTTP/2. `None` on an error or a
/// timeout.
pub(crate) async fn first_bytes(stream: &mut (impl AsyncRead + Unpin)) -> Option<(Bytes, bool)> {
    let read = async {
        let mut prefix = BytesMut::with_capacity(PREFACE.len());
        loop {
            let bytes = prefix.len();
            if prefix != PREFACE[..bytes.min(PREFACE.len())] {
                return Some((prefix.freeze(), false));
            }
            if bytes == PREFACE.len() {
                return Some((prefix.freeze(), true));
            }
            let mut missing = [0; PREFACE.len()];
            match stream.read(&mut missing[bytes..]).await {
                Ok(0) | Err(_) => return None,
                Ok(count) => prefix.extend_from_slice(&missing[bytes..bytes + count]),
            }
        }
    };
    timeout(limits::FIRST_BYTES_TIMEOUT, read).await.ok().flatten()
}

pub(crate) fn http1() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits::FIRST_BYTES_TIMEOUT)
        .max_buf_size(limits::HTTP1_BUFFER_BYTES)
        .max_headers(limits::HTTP1_HEADERS)
        .title_case_headers(true);
    builder
}

/// Returns `None` on an error or a timeout.
pub(crate) fn handshake<T: AsyncRead + AsyncWrite + Unpin>(
    io: T,
    max_streams: u32,
) -> impl Future<Output = Option<h2::server::Connection<T, Bytes>>> + use<T> {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(limits::CALL_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits::CONCURRENT_CALLS.min(max_streams))
        .max_header_list_size(limits::HEADER_LIST_BYTES)
        .max_send_buffer_size(tunable!(limits::SEND_BUFFER_BYTES))
        .max_pending_accept_reset_streams(limits::CONCURRENT_CALLS as usize)
        .data_frame_budget(limits::SMALL_FRAMES_BYTES);
    timeout(limits::FIRST_BYTES_TIMEOUT, builder.handshake(io)).map(|result| match result.ok()? {
        Ok(connection) => Some(connection),
        Err(error) => {
            logging::debug!(%error, "HTTP/2 handshake failed");
            None
        }
    })
}
