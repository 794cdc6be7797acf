//! The console's only way to the cluster: the public API of the member that serves it.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::{HeaderMap, HeaderValue, Response, StatusCode};

use crate::message::Body;

/// The encoded responses of a call. An error is the last item.
pub type Messages = BoxStream<'static, Result<Bytes, CallError>>;

/// One client's access to a member. Calls act as that client: with its token if there is one, and
/// otherwise with the certificate of its connection. Dropping a future, body or stream cancels the
/// call. Methods are named like `etcdserverpb.KV/Range`.
pub trait Member: Sync {
    /// Makes a call in the JSON gateway's format.
    fn call_json(
        &self,
        method: &'static str,
        headers: HeaderMap,
        body: Body,
    ) -> BoxFuture<'_, Response<Body>>;

    /// Makes a call with one encoded request.
    fn call(
        &self,
        method: &'static str,
        token: Option<HeaderValue>,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Messages, CallError>>;

    /// The response to `GET /metrics`.
    fn metrics(&self) -> BoxFuture<'_, Response<Body>>;
}

/// The status of a failed call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// The gRPC code.
    pub code: u32,
    /// The HTTP status that the gateway gives this code.
    pub http_status: StatusCode,
    pub message: String,
}
