//! Connects the web console (`instar-console`) to this member's gRPC server.
//!
//! The console's loopback connection passes on the name in the client's certificate, so a call has
//! the same identity as over gRPC. The gateway's connection does not, as in etcd. Passing it on is
//! safe for the console, because the console rejects requests from other sites.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::BodyExt;
use instar_console::{Body, CallError, Connection, Member, Messages};

use super::body::RequestBody;
use super::client::Client;
use super::response::HttpResponse;
use super::{gateway, metrics};
use crate::backend::{IdentityBackend, MetricsBackend};
use crate::grpc::status::Status;

/// Serves a request under /ui.
pub(crate) async fn serve<C: IdentityBackend + MetricsBackend>(
    client: &Client<C>,
    request: Request<RequestBody>,
) -> HttpResponse {
    if !client.has_console {
        return instar_console::not_served(request.method());
    }
    let certificate_name = client.certificate_name.as_ref().map(|name| &*name.0);
    let connection = Connection { member: client, is_secure: client.is_secure, certificate_name };
    client.service.console.serve(connection, request.map(BodyExt::boxed_unsync)).await
}

impl<C: IdentityBackend + MetricsBackend> Member for Client<C> {
    fn call_json(
        &self,
        method: &'static str,
        headers: HeaderMap,
        body: Body,
    ) -> BoxFuture<'_, HttpResponse> {
        let loopback = &self.console_loopback;
        let max_bytes = self.service.max_json_bytes();
        async move { gateway::call_json(loopback, method, &headers, body, max_bytes).await }.boxed()
    }

    fn call(
        &self,
        method: &'static str,
        token: Option<HeaderValue>,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Messages, CallError>> {
        let metadata = token.map(|token| (AUTHORIZATION, token)).into_iter().collect();
        let call = gateway::call_encoded(&self.console_loopback, method, metadata, request);
        async { Ok(call.await.map_err(call_error)?.map_err(call_error).boxed()) }.boxed()
    }

    fn metrics(&self) -> BoxFuture<'_, HttpResponse> {
        metrics::metrics(&self.service).boxed()
    }
}

fn call_error(Status { code, message }: Status) -> CallError {
    CallError { code, http_status: gateway::http_status(code), message }
}
