//! Gateway streams over WebSockets, compatible with etcd's grpc-websocket-proxy. Each incoming
//! message is a JSON request, and each response line is an outgoing message. The token may be
//! passed in the "Bearer" subprotocol.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::header::{
    AUTHORIZATION, CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use instar_config::logging;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::call::{GatewayCall, Line, Source};
use super::json;
use super::routes::Route;
use crate::backend::MemberBackend;
use crate::grpc::status::Status;
use crate::http::body::RequestBody;
use crate::http::client::Client;
use crate::http::response::{HttpResponse, error};
use crate::limits;

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|it| it.trim().eq_ignore_ascii_case(token))
}

pub(crate) fn is_upgrade(request: &Request<RequestBody>) -> bool {
    let headers = request.headers();
    has_token(headers, &CONNECTION, "upgrade") && has_token(headers, &UPGRADE, "websocket")
}

/// Accepts the upgrade and serves the stream in a new task.
pub(crate) fn serve<C: MemberBackend>(
    client: Arc<Client<C>>,
    route: &'static Route,
    request: &mut Request<RequestBody>,
    max_bytes: usize,
) -> HttpResponse {
    let key = request.headers().get(SEC_WEBSOCKET_KEY).cloned();
    let is_current = has_token(request.headers(), &SEC_WEBSOCKET_VERSION, "13");
    let key = match key {
        Some(key) if is_current => key,
        _ => return error(StatusCode::BAD_REQUEST, "Bad Request"),
    };
    let mut metadata = match super::metadata(request.headers()) {
        Ok(metadata) => metadata,
        Err(status) => return super::reject(&status),
    };
    let mut reply = HttpResponse::default();
    *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = reply.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    if let Ok(accept) = HeaderValue::from_str(&derive_accept_key(key.as_bytes())) {
        headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    let protocol = request.headers().get(SEC_WEBSOCKET_PROTOCOL);
    let protocol = protocol.and_then(|value| value.to_str().ok()).unwrap_or_default();
    if protocol.starts_with("Bearer") {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    if let Some((_, token)) = protocol.split_once("Bearer,")
        && let Ok(token) = HeaderValue::from_str(&format!("Bearer {}", token.trim()))
    {
        metadata.insert(AUTHORIZATION, token);
    }
    let upgrade = hyper::upgrade::on(request);
    tokio::spawn(async move {
        if let Some(socket) = upgraded(upgrade, max_bytes).await {
            relay(&client, route, metadata, socket, max_bytes).await;
        }
    });
    reply
}

type Socket = WebSocketStream<TokioIo<Upgraded>>;

async fn upgraded(upgrade: OnUpgrade, max_bytes: usize) -> Option<Socket> {
    match upgrade.await {
        Ok(io) => {
            let config = WebSocketConfig::default()
                .max_message_size(Some(max_bytes))
                .max_frame_size(Some(max_bytes));
            Some(
                WebSocketStream::from_raw_socket(TokioIo::new(io), Role::Server, Some(config))
                    .await,
            )
        }
        Err(error) => {
            logging::debug!(%error, "WebSocket upgrade failed");
            None
        }
    }
}

async fn relay<C: MemberBackend>(
    client: &Client<C>,
    route: &'static Route,
    metadata: HeaderMap,
    socket: Socket,
    max_bytes: usize,
) {
    let (mut sink, mut stream) = socket.split();
    let (requests, received) = mpsc::channel(limits::GATEWAY_LINES);
    let source = Source::websocket(received, max_bytes);
    let responding = async {
        let mut send = async |line: Bytes| {
            let text = line.trim_ascii_end();
            let text = Utf8Bytes::try_from(line.slice_ref(text));
            match text {
                Ok(text) => sink.send(Message::Text(text)).await.is_ok(),
                Err(_) => false,
            }
        };
        let failed = |status: &Status| Bytes::from(json::error_line(status));
        let opened = GatewayCall::open(&client.loopback, route, metadata).await;
        let lines = match opened {
            Ok(call) if route.streams_responses() => call.stream(source).await,
            Ok(call) => match call.unary(source).await {
                Ok(json) => {
                    send(json).await;
                    return;
                }
                Err(status) => Err(status),
            },
            Err(status) => Err(status),
        };
        match lines {
            Ok(mut lines) => {
                while let Some(line) = lines.recv().await {
                    let line = match line {
                        Line::Result(line) => line,
                        Line::Error(status) => failed(&status),
                    };
                    if !send(line).await {
                        return;
                    }
                }
            }
            Err(status) => {
                send(json::status(&status).to_string().into()).await;
            }
        }
    };
    let reading = async {
        while let Some(Ok(message)) = stream.next().await {
            let bytes = match message {
                Message::Text(text) => Bytes::from(text),
                Message::Binary(bytes) => bytes,
                Message::Close(_) => break,
                Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => continue,
            };
            if requests.send(bytes).await.is_err() || requests.send("\n".into()).await.is_err() {
                // The call accepts no more requests, but its responses continue.
                std::future::pending::<()>().await;
            }
        }
    };
    // The call ends when the client disconnects.
    tokio::select! {
        () = responding => {}
        () = reading => {}
        () = client.connection.closed() => {}
    }
}
