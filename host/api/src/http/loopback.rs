//! An in-memory HTTP/2 connection to this process's gRPC server, for the gateway or the console.
//! Each client connection has its own, so the per-connection limits apply to their calls too.

use std::sync::Arc;

use bytes::Bytes;
use h2::client::SendRequest;
use instar_config::logging;
use instar_runtime::ResponseMemory;
use tokio::io::DuplexStream;
use tokio::sync::Mutex;

use crate::grpc::status::{Code, Status};
use crate::limits;

/// A connection that is established on first use.
pub(crate) struct Loopback {
    serve: Box<dyn Fn(DuplexStream) + Send + Sync>,
    sender: Mutex<Option<SendRequest<Bytes>>>,
    pub(crate) memory: Arc<ResponseMemory>,
}

impl Loopback {
    /// `serve` starts serving gRPC on the server's end of a new connection.
    pub(crate) fn new(
        memory: Arc<ResponseMemory>,
        serve: impl Fn(DuplexStream) + Send + Sync + 'static,
    ) -> Loopback {
        Loopback { serve: Box::new(serve), sender: Mutex::new(None), memory }
    }

    /// Returns a handle that is ready to send a request.
    ///
    /// # Errors
    /// The server is stopping.
    pub(crate) async fn sender(&self) -> Result<SendRequest<Bytes>, Status> {
        let mut sender = self.sender.lock().await;
        if let Some(open) = sender.clone()
            && let Ok(ready) = open.ready().await
        {
            return Ok(ready);
        }
        let unavailable = |error: h2::Error| Status::new(Code::Unavailable, error.to_string());
        let (ours, theirs) = tokio::io::duplex(limits::GATEWAY_PIPE_BYTES);
        (self.serve)(theirs);
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(limits::GATEWAY_WINDOW_BYTES);
        // By default, h2 closes a connection on which many small frames are unread, as when a client's
        // watches stall. The sender is this process, and the window already limits what is unread.
        builder.data_frame_budget(usize::MAX / 2);
        let (made, connection) = builder.handshake(ours).await.map_err(unavailable)?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                logging::debug!(%error, "gateway loopback connection failed");
            }
        });
        let ready = made.ready().await.map_err(unavailable)?;
        *sender = Some(ready.clone());
        Ok(ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// h2's default budget for this window ends at about 33,000 such frames.
    const FRAMES: usize = 50_000;

    /// Responds to each call with `FRAMES` frames of one byte.
    async fn serve(stream: DuplexStream) {
        let mut server = h2::server::handshake(stream).await.unwrap();
        while let Some(Ok((_, mut response))) = server.accept().await {
            let mut body = response.send_response(http::Response::new(()), false).unwrap();
            for frame in 1..=FRAMES {
                body.send_data(Bytes::from_static(b"x"), frame == FRAMES).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn unread_small_frames_do_not_close_the_connection() {
        let spawn = |stream| drop(tokio::spawn(serve(stream)));
        let loopback = Loopback::new(ResponseMemory::new(1 << 20), spawn);
        let mut bodies = Vec::new();
        for _ in 0..3 {
            let request = http::Request::post("http://server/").body(()).unwrap();
            let mut sender = loopback.sender().await.unwrap();
            bodies.push(sender.send_request(request, true).unwrap().0.await.unwrap().into_body());
        }
        // The first two responses are unread while the last one arrives.
        for mut body in bodies.into_iter().rev() {
            let mut bytes = 0;
            while let Some(data) = body.data().await {
                bytes += data.unwrap().len();
            }
            assert_eq!(bytes, FRAMES);
        }
    }
}
