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
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use instar_config::{Cors, HttpConfig};

use super::response::{HttpResponse, error};

/// Whether a request has headers that browsers add, but health probes and scrapers do not.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).map_or(&b""[..], HeaderValue::as_bytes);
    headers.contains_key(ORIGIN)
        || headers.contains_key(ACCEPT_LANGUAGE)
        || agent.starts_with(b"Mozilla/")
}

/// Rejects a request whose Host is not listed, to prevent DNS rebinding.
pub fn check_host(http: &HttpConfig, headers: &HeaderMap) -> Option<HttpResponse> {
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
    tracing::warn!(host = name, "rejecting HTTP request to prevent DNS rebinding attacks");
    let body = format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {name:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    );
    Some(error(StatusCode::MISDIRECTED_REQUEST, &body))
}

/// Rejects a request that could have an effect, if it comes from a page whose origin is not listed.
pub fn check_origin(
    http: &HttpConfig,
    method: &Method,
    headers: &HeaderMap,
) -> Option<HttpResponse> {
    let origin = headers.get(ORIGIN)?;
    let only_reads = method.is_safe() && !headers.contains_key(UPGRADE);
    if only_reads || allowed_origin(http, headers).is_some() {
        return None;
    }
    Some(not_listed(origin))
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
    let is_allowed = http.cors != Cors::Unset && allowed_origin(http, &head.headers).is_some()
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
    let Cors::Listed(origins) = &http.cors else { return Some(HeaderValue::from_static("*")) };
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
            cors: if cors.is_empty() { Cors::Unset } else { Cors::Listed(owned(cors)) },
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
        assert_eq!(origin(&config(&[], &[]), "http://b:1").unwrap(), "*");
    }
}
