//! Serves a standby's status at `/metrics` and `/health`. `docs/migration.md` lists the metrics.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus::{Gauge, Opts, Registry, TEXT_FORMAT, TextEncoder};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::retry::{self, warn};
use super::status::{Side, Status};
use crate::failure::Failure;
use crate::go;

/// Further connections wait.
const CONNECTIONS_MAX: usize = 32;
/// A connection serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// `None` for an empty address.
pub async fn listen(address: &str) -> Result<Option<TcpListener>, Failure> {
    if address.is_empty() {
        return Ok(None);
    }
    TcpListener::bind(address).await.map(Some).map_err(|error| {
        Failure::error(format!("cannot listen at {address}: {}", go::io_error(&error)))
            .with_hint("pass a free host:port in --listen-metrics, such as 127.0.0.1:2382")
    })
}

pub async fn serve(listener: Option<TcpListener>, status: &Status<'_>) -> Infallible {
    let Some(listener) = listener else { std::future::pending::<!>().await };
    let mut connections = FuturesUnordered::new();
    let mut warned = None;
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => connections.push(answer(stream, status)),
                Err(error) => {
                    warn("cannot accept a connection for metrics", &error.into(), &mut warned);
                    sleep(retry::INTERVAL).await;
                }
            },
            Some(()) = connections.next() => {}
        }
    }
}

async fn answer(stream: TcpStream, status: &Status<'_>) {
    let service = service_fn(|request: hyper::Request<_>| {
        std::future::ready(Ok::<_, Infallible>(respond(request.uri().path(), status)))
    });
    let served =
        http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    // The client reports a failed request itself.
    drop(timeout(CONNECTION_TIMEOUT, served).await);
}

fn respond(path: &str, status: &Status<'_>) -> Response<String> {
    let (code, kind, body) = match path {
        "/metrics" => match exposition(status) {
            Ok(text) => (StatusCode::OK, TEXT_FORMAT, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
        },
        "/health" => {
            let problem = status.problem();
            let code =
                if problem.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            let health = problem.is_none().to_string();
            let body = json!({"health": health, "reason": problem.unwrap_or_default()});
            (code, "application/json", body.to_string())
        }
        _ => (StatusCode::NOT_FOUND, "text/plain", "try /metrics or /health\n".to_owned()),
    };
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn exposition(status: &Status<'_>) -> prometheus::Result<String> {
    let registry = Registry::new();
    let add = |options: Opts, value: f64| {
        let gauge = Gauge::with_opts(options)?;
        gauge.set(value);
        registry.register(Box::new(gauge))
    };
    for side in Side::BOTH {
        let of_side = |name, help| Opts::new(name, help).const_label("side", side.name());
        let revision = status.revision(side);
        let help = "Whether the cluster has answered the last linearizable read.";
        add(of_side("instar_standby_reachable", help), revision.is_some().into())?;
        if let Some(revision) = revision {
            add(of_side("instar_standby_revision", "The cluster's revision."), revision as f64)?;
        }
    }
    let help = "For how long the new cluster has lacked a revision of the old one.";
    add(Opts::new("instar_standby_lag_seconds", help), status.lag().as_secs_f64())?;
    let help = "The time since all due leases were last renewed, or since the start.";
    add(Opts::new("instar_standby_renewal_age_seconds", help), status.renewal_age().as_secs_f64())?;
    if let Some(age) = status.comparison_age() {
        let help = "The time since a comparison last found the clusters equal, or since the start.";
        add(Opts::new("instar_standby_comparison_age_seconds", help), age.as_secs_f64())?;
    }
    TextEncoder::new().encode_to_string(&registry.gather())
}
