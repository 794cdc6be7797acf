//! Checks the host and origin of an HTTP request, and passes it to its endpoint.

use std::convert::Infallible;
use std::sync::Arc;

use http::header::ALLOW;
use http::{HeaderValue, Method, Request, StatusCode};
use instar_config::versions;

use super::body::RequestBody;
use super::client::Client;
use super::cors::{add_cors, allowed_origin, check_host, check_origin, is_browser};
use super::health::{self, Check};
use super::query::Query;
use super::response::{HttpResponse, JSON, error, redirect, reply};
use super::{console, gateway, metrics, module};
use crate::api::backend::Backend;
use crate::api::net::listener::Protocols;

/// Serves one request.
pub(crate) async fn serve<C: Backend>(
    client: Arc<Client<C>>,
    request: Request<RequestBody>,
) -> Result<HttpResponse, Infallible> {
    // The console has stricter checks of its own, and no CORS.
    if instar_console::is_console_path(request.uri().path()) {
        return Ok(console::serve(&client, request).await);
    }
    let (http, headers) = (&client.service.settings.http, request.headers());
    let is_for_metrics = client.protocols == Protocols::MetricsOnly;
    // DNS rebinding cannot defeat TLS. Probes and scrapers may address a metrics port by any name,
    // as in etcd.
    let checks_host = !client.is_secure && (!is_for_metrics || is_browser(headers));
    let rejection = if checks_host { check_host(http, headers) } else { None };
    if let Some(rejection) = rejection.or_else(|| check_origin(http, request.method(), headers)) {
        return Ok(rejection);
    }
    if is_for_metrics {
        return Ok(route(&client, request).await);
    }
    let origin = allowed_origin(http, headers);
    let mut reply = match request.method() == Method::OPTIONS {
        // A CORS preflight request.
        true => HttpResponse::default(),
        false => route(&client, request).await,
    };
    if let Some(origin) = origin {
        add_cors(reply.headers_mut(), origin);
    }
    Ok(reply)
}

async fn route<C: Backend>(client: &Arc<Client<C>>, request: Request<RequestBody>) -> HttpResponse {
    let service = &client.service;
    let path = request.uri().path();
    let is_for_metrics = client.protocols == Protocols::MetricsOnly;
    if !is_for_metrics && service.settings.http.gateway {
        // The prefix that etcd 3.3 used.
        let current = path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}"));
        let path = current.as_deref().unwrap_or(path);
        if path == "/v3" {
            return redirect(request.method(), "/v3/");
        }
        if path.starts_with("/v3/") {
            let path = path.to_owned();
            return gateway::serve(client, &path, request).await;
        }
    }
    if !is_for_metrics && let Some(path) = path.strip_prefix("/instar/v1/modules/") {
        let path = path.to_owned();
        return module::call(service, &path, request).await;
    }
    if !is_for_metrics && let Some(path) = path.strip_prefix("/instar/v1/queries/") {
        let path = path.to_owned();
        return module::query(service, &path, request).await;
    }
    let checks = Check::under(path);
    match path {
        "/metrics" => return metrics::metrics(service),
        "/debug/vars" if !is_for_metrics => return metrics::vars(service),
        "/health" => {}
        "/version" if !is_for_metrics => {}
        _ if checks.is_empty() => return error(StatusCode::NOT_FOUND, "404 page not found"),
        _ => {}
    }
    if request.method() != Method::GET {
        let mut reply = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        reply.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return reply;
    }
    let query = Query::parse(request.uri().query().unwrap_or_default());
    match path {
        "/health" => health::health(service, &query).await,
        "/version" => {
            reply(StatusCode::OK, JSON, versions(service.backend.status().raft_applied_index))
        }
        _ => health::run_checks(service, path, checks, &query).await,
    }
}
