//! Serves the client ports of a member that has no data yet and waits to join (`--auto-join`).
//!
//! It reports why the member waits, over HTTP/1 only. As with any starting member, a gRPC client
//! cannot connect, and so uses another member without a failed call.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use instar_config::{HttpConfig, logging};
use instar_net::tls::Acceptor;
use tokio::sync::watch;

use super::connection::secure;
use super::http::cors::check_etcd_route;
use super::http::gateway;
use super::http::response::{HttpResponse, TEXT, error, reply};
use super::http::routes::Route;
use super::net::listener::{Listeners, Port, Protocols};
use super::net::malformed::report_http1;
use super::net::socket::{Detached, remote};
use super::workers::serve_each;
use crate::limits;

struct Waiting {
    acceptor: Option<Arc<Acceptor>>,
    http: HttpConfig,
    awaited: watch::Receiver<String>,
}

/// Serves until the runtime stops. Must be called on the runtime.
///
/// # Errors
/// A listener cannot be registered.
pub fn serve_waiting(
    listeners: Listeners,
    http: HttpConfig,
    awaited: watch::Receiver<String>,
) -> io::Result<()> {
    let waiting = Arc::new(Waiting { acceptor: listeners.acceptor(), http, awaited });
    serve_each(listeners, move |stream, port| waiting.clone().serve(stream, port))
}

impl Waiting {
    async fn serve(self: Arc<Self>, stream: Detached, port: Port) {
        let Ok(stream) = stream.attach() else { return };
        let address = remote(&stream);
        let Some(stream) = secure(self.acceptor.as_ref(), stream, port.transport).await else {
            return;
        };
        let is_secure = stream.is_secured();
        let service = hyper::service::service_fn(|request: Request<Incoming>| {
            let (head, _) = request.into_parts();
            let rejection = check_etcd_route(&self.http, port, is_secure, &head);
            let response =
                rejection.unwrap_or_else(|| self.respond(head.uri.path(), port.protocols));
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(limits::FIRST_BYTES_TIMEOUT);
        builder.max_headers(limits::HTTP1_HEADERS);
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            // A gRPC client is not at fault.
            if !error.is_parse_version_h2() {
                report_http1(address, &error);
            }
            logging::debug!(%error, "a connection to the waiting member failed");
        }
    }

    fn respond(&self, path: &str, protocols: Protocols) -> HttpResponse {
        let awaited = self.awaited.borrow().clone();
        let (route, _) = Route::find(path, protocols, self.http.gateway);
        let body = match route {
            // A restart would not help.
            Route::Checks if path.starts_with("/livez") => {
                return reply(StatusCode::OK, TEXT, "ok\n");
            }
            Route::Checks => format!("[-]linearizable_read failed: {awaited}\n"),
            Route::Health => {
                serde_json::json!({ "health": "false", "reason": awaited }).to_string()
            }
            Route::Gateway | Route::ModuleCall | Route::ModuleQuery => {
                return gateway::unavailable(&awaited);
            }
            _ => awaited,
        };
        error(StatusCode::SERVICE_UNAVAILABLE, &body)
    }
}
