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
