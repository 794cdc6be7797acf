//! Checks the host and origin of an HTTP request, and passes it to its endpoint.

use std::convert::Infallible;
use std::sync::Arc;

use http::header::{ACCEPT, ALLOW};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode};
use instar_config::versions;

use super::body::RequestBody;
use super::client::Client;
use super::cors::{
    add_cors, allowed_origin, check_etcd_route, check_host, check_no_origin, check_own_route,
    is_browser, needs_listed_host,
};
use super::health::{self, Check};
use super::query::Query;
use super::response::{HttpResponse, JSON, error, redirect, reply};
use super::routes::{Guard, Route};
use super::{console, gateway, metrics, module, spelling};
use crate::backend::Backend;
use crate::net::listener::Protocols;

/// Serves one request.
pub(crate) async fn serve<C: Backend>(
    client: Arc<Client<C>>,
    mut request: Request<RequestBody>,
) -> Result<HttpResponse, Infallible> {
    let http = &client.service.settings.http;
    let route_of = |path: &str| Route::find(path, client.port.protocols, http.gateway).0;
    if let Some(decoded) = spelling::decoded(request.uri(), route_of) {
        *request.uri_mut() = decoded;
    }
    let uri = request.uri().clone();
    let (route, rest) = Route::find(uri.path(), client.port.protocols, http.gateway);
    let (head, body) = request.into_parts();
    if let Some(rejection) = check(&client, route.guard(), &head) {
        return Ok(rejection);
    }
    let has_cors = client.port.protocols != Protocols::MetricsOnly
        && matches!(route.guard(), Guard::Etcd | Guard::Instar);
    let origin = if has_cors { allowed_origin(http, &head.headers) } else { None };
    let mut reply = if has_cors && head.method == Method::OPTIONS {
        // A CORS preflight request.
        HttpResponse::default()
    } else if let Some(cleaned) = spelling::cleaned(&uri, route_of) {
        redirect(&head.method, cleaned)
    } else {
        dispatch(&client, route, rest, Request::from_parts(head, body)).await
    };
    if let Some(origin) = origin {
        add_cors(reply.headers_mut(), origin);
    }
    Ok(reply)
}

/// Returns the rejection, if the request must not be served.
fn check<C>(client: &Client<C>, guard: Guard, head: &Parts) -> Option<HttpResponse> {
    let http = &client.service.settings.http;
    let headers = &head.headers;
    let checks_host = needs_listed_host(client.port, client.is_secure, headers);
    let host = || if checks_host { check_host(http, headers) } else { None };
    match guard {
        Guard::Console => None,
        Guard::Instar => host().or_else(|| check_own_route(http, head, client.is_secure)),
        Guard::Etcd => check_etcd_route(http, client.port, client.is_secure, head),
        Guard::NoPages => host().or_else(|| check_no_origin(headers)),
    }
}

/// Whether a browser opens `/`. Programs keep getting 404 there, as from etcd.
fn is_root_page(request: &Request<RequestBody>) -> bool {
    let headers = request.headers();
    let accepted = headers.get(ACCEPT).map_or(&b""[..], HeaderValue::as_bytes);
    request.method() == Method::GET
        && request.uri().path() == "/"
        && accepted.starts_with(b"text/html")
        && is_browser(headers)
}

/// `rest` is the path after the route's prefix.
async fn dispatch<C: Backend>(
    client: &Arc<Client<C>>,
    route: Route,
    rest: &str,
    request: Request<RequestBody>,
) -> HttpResponse {
    let service = &client.service;
    let not_found = || error(StatusCode::NOT_FOUND, "404 page not found");
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let checks = Check::under(request.uri().path());
    match route {
        Route::Console => console::serve(client, request).await,
        Route::GatewayRoot => redirect(request.method(), HeaderValue::from_static("/v3/")),
        Route::Gateway => gateway::serve(client, &format!("/v3/{rest}"), request).await,
        Route::ModuleCall => module::call(service, &client.connection, rest, request).await,
        Route::ModuleQuery => module::query(service, &client.connection, rest, request).await,
        Route::Metrics => metrics::metrics(service).await,
        Route::Vars => metrics::vars(service),
        Route::Unknown if client.has_console && is_root_page(&request) => {
            // Relative, so that it also works below the prefix of a proxy.
            redirect(request.method(), HeaderValue::from_static("ui/"))
        }
        Route::Grpc | Route::Unknown => not_found(),
        Route::Checks if checks.is_empty() => not_found(),
        Route::Version | Route::Health | Route::Checks if request.method() != Method::GET => {
            let mut reply = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
            reply.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
            reply
        }
        Route::Version => {
            reply(StatusCode::OK, JSON, versions(service.backend.status().raft_applied_index))
        }
        Route::Health => health::health(service, &query).await,
        Route::Checks => {
            let path = request.uri().path().to_owned();
            health::run_checks(service, &path, checks, &query).await
        }
    }
}
