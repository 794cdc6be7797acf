//! Protection against requests from web pages: `--cors` and `--host-whitelist`. Texts and headers
//! match etcd (server/embed/serve.go).
//!
//! CORS headers only keep a page from reading a response. A browser sends a `text/plain` POST or a
//! WebSocket handshake to any server without a preflight, so the server itself must reject those
//! from an origin that is not allowed. Browsers name the origin in all such requests.

use http::header::{
    ACCEPT_LANGUAGE, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN, UPGRADE, USER_AGENT,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use instar_config::{Cors, HttpConfig};
use instar_console::{authority, is_own_origin, unknown_host};

use super::response::{HttpResponse, error};
use crate::net::listener::{Port, Protocols};

/// Whether a request has headers that browsers add, but health probes and scrapers do not.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map_or(&b""[..], HeaderValue::as_bytes);
    headers.contains_key(ORIGIN)
        || headers.contains_key(ACCEPT_LANGUAGE)
        || headers.contains_key("sec-fetch-site")
        || agent.starts_with(b"Mozilla/")
}

/// Rejects a request whose Host is not listed, to prevent DNS rebinding.
pub(crate) fn check_host(http: &HttpConfig, headers: &HeaderMap) -> Option<HttpResponse> {
    let host = headers.get(HOST).map_or("", |host| host.to_str().unwrap_or_default());
    // Without the port, and without the brackets of an IPv6 address.
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None if host.matches(':').count() == 1 => host.split(':').next().unwrap_or_default(),
        None => host,
    };
    if http.host_whitelist.is_empty() || http.host_whitelist.iter().any(|listed| listed == name) {
        return None;
    }
    Some(unlisted_host(name))
}

/// Whether `--host-whitelist` applies. DNS rebinding cannot defeat TLS. Probes and scrapers may address a
/// metrics port by any name, as in etcd.
pub(crate) fn needs_listed_host(port: Port, is_secure: bool, headers: &HeaderMap) -> bool {
    !is_secure && (port.protocols != Protocols::MetricsOnly || is_browser(headers))
}

fn unlisted_host(name: &str) -> HttpResponse {
    tracing::warn!(host = name, "rejecting HTTP request to prevent DNS rebinding attacks");
    let body = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {name:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    );
    error(StatusCode::MISDIRECTED_REQUEST, &body)
}

/// The checks of etcd's routes. Rejects a page of a foreign origin, unless the operator has listed it.
///
/// After DNS rebinding, a foreign page has the request's origin, and sends none with a GET. On a loopback
/// port, a browser must therefore use a name that the member knows. Other programs may use any.
pub fn check_etcd_route(
    http: &HttpConfig,
    port: Port,
    is_secure: bool,
    head: &Parts,
) -> Option<HttpResponse> {
    let headers = &head.headers;
    if needs_listed_host(port, is_secure, headers)
        && let Some(rejection) = check_host(http, headers)
    {
        return Some(rejection);
    }
    if !is_browser(headers) || allowed_origin(http, headers).is_some() {
        return None;
    }
    if port.has_loopback_address
        && !is_secure
        && let Some(host) = unknown_host(authority(head), &http.console.host_names)
    {
        return Some(unlisted_host(&host));
    }
    let origin = headers.get(ORIGIN)?;
    // Without CORS headers, a foreign page cannot read the response.
    let only_reads = head.method.is_safe() && !headers.contains_key(UPGRADE);
    let is_own = origin.to_str().is_ok_and(|it| is_own_origin(it, authority(head), is_secure));
    (!only_reads && !is_own).then(|| not_listed(origin))
}

/// Rejects a request from a page of another origin, unless the operator has allowed that origin.
///
/// After DNS rebinding, a foreign page has the same origin as the request. The console's check of
/// the host name tells the two apart.
pub(crate) fn check_own_route(
    http: &HttpConfig,
    head: &Parts,
    is_secure: bool,
) -> Option<HttpResponse> {
    let origin = head.headers.get(ORIGIN)?;
    let is_allowed = allowed_origin(http, &head.headers).is_some()
        || instar_console::is_same_origin(head, is_secure, &http.console.host_names);
    if is_allowed { None } else { Some(not_listed(origin)) }
}

/// Rejects a request from any page.
pub(crate) fn check_no_origin(headers: &HeaderMap) -> Option<HttpResponse> {
    let body = "instar: web pages cannot call gRPC methods; use the JSON gateway";
    headers.contains_key(ORIGIN).then(|| error(StatusCode::FORBIDDEN, body))
}

fn not_listed(origin: &HeaderValue) -> HttpResponse {
    let origin = String::from_utf8_lossy(origin.as_bytes());
    let body = format!("instar: requests from origin {origin:?} are not allowed; add it to --cors");
    error(StatusCode::FORBIDDEN, &body)
}

/// The value of `Access-Control-Allow-Origin`: `*`, or the request's origin if it is listed.
pub(crate) fn allowed_origin(http: &HttpConfig, headers: &HeaderMap) -> Option<HeaderValue> {
    let origins = match &http.cors {
        Cors::Any => return Some(HeaderValue::from_static("*")),
        Cors::Listed(origins) => origins,
    };
    let origin = headers.get(ORIGIN)?;
    origins.iter().any(|listed| listed.as_bytes() == origin.as_bytes()).then(|| origin.clone())
}

pub(crate) fn add_cors(headers: &mut HeaderMap, origin: HeaderValue) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    for (name, value) in [
        (ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
        (ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use instar_config::{ConsoleConfig, ConsoleMode};

    use super::*;

    fn config(cors: &[&str], hosts: &[&str]) -> HttpConfig {
        let owned =
            |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        HttpConfig {
            listen_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            gateway: true,
            cors: Cors::Listed(owned(cors)),
            host_whitelist: owned(hosts),
            console: ConsoleConfig {
                mode: ConsoleMode::Auto,
                read_only: false,
                host_names: Vec::new(),
            },
        }
    }

    #[test]
    fn hosts_and_origins_are_checked() {
        let headers = |name: HeaderName, value: &'static str| {
            HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
        };
        let listed = config(&["http://a:1"], &["a", "::1"]);
        for (host, is_allowed) in
            [("a", true), ("a:2379", true), ("[::1]:2379", true), ("b:1", false), ("", false)]
        {
            assert_eq!(check_host(&listed, &headers(HOST, host)).is_none(), is_allowed, "{host}");
        }
        assert!(check_host(&config(&[], &[]), &headers(HOST, "b")).is_none());
        let origin = |config: &HttpConfig, origin| allowed_origin(config, &headers(ORIGIN, origin));
        assert_eq!(origin(&listed, "http://a:1").unwrap(), "http://a:1");
        assert_eq!(origin(&listed, "http://b:1"), None);
        assert_eq!(origin(&config(&[], &[]), "http://b:1"), None);
    }
}
