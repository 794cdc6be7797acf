//! Accepts the variants of etcd's HTTP paths that Go's router accepts: percent-encoded, or with `//`, `.` or `..`.
//!
//! Invariant: a path is normalised only if both the original and the result are routes with etcd's guard. A variant
//! can therefore not bypass the checks of the console or of a module, and no redirect leaves the server.

use http::uri::PathAndQuery;
use http::{HeaderValue, Uri};
use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};

use super::routes::{Guard, Route};

/// The URI without percent-encoding in its path, if it has any. Go serves both alike.
pub(super) fn decoded(uri: &Uri, route_of: impl Fn(&str) -> Route) -> Option<Uri> {
    if !uri.path().contains('%') {
        return None;
    }
    let path = percent_decode_str(uri.path()).decode_utf8().ok()?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(respelled(uri, &path, route_of)?);
    Uri::from_parts(parts).ok()
}

/// Where Go redirects a path with `//`, `.` or `..`. A client sends `//v3/kv/put` if its endpoint
/// ends with a slash.
pub(super) fn cleaned(uri: &Uri, route_of: impl Fn(&str) -> Route) -> Option<HeaderValue> {
    if !uri.path().contains("//") && !uri.path().contains("/.") {
        return None;
    }
    let mut segments = vec![""];
    for segment in uri.path().split('/') {
        match segment {
            ".." => segments.truncate((segments.len() - 1).max(1)),
            "" | "." => {}
            name => segments.push(name),
        }
    }
    if uri.path().ends_with('/') {
        segments.push("");
    }
    let route_of = |path: &str| route_of(&percent_decode_str(path).decode_utf8_lossy());
    let target = respelled(uri, &segments.join("/"), route_of)?;
    // A header has only ASCII.
    utf8_percent_encode(target.as_str(), CONTROLS).to_string().parse().ok()
}

fn respelled(uri: &Uri, path: &str, route_of: impl Fn(&str) -> Route) -> Option<PathAndQuery> {
    let routes = [route_of(uri.path()), route_of(path)];
    let is_for_etcd = routes.iter().all(|it| it.guard() == Guard::Etcd);
    if !is_for_etcd
        || routes[1] == Route::Unknown
        || path == uri.path()
        || path.contains(['?', '#'])
    {
        return None;
    }
    match uri.query() {
        Some(query) => format!("{path}?{query}").parse().ok(),
        None => path.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::listener::Protocols;

    fn route_of(path: &str) -> Route {
        Route::find(path, Protocols::Everything, true).0
    }

    #[test]
    fn only_paths_of_etcd_are_respelled() {
        for (sent, expected) in [
            ("//v3/kv/put?a=//", Some("/v3/kv/put?a=//")),
            ("/../a/.././v3//", Some("/v3/")),
            ("/v3/kv/.put", None),
            ("//other.test/", None),
            ("//ui/api/backup", None),
            ("/ui/../version", None),
            ("/a/../%68ealth", Some("/%68ealth")),
            ("/a/../%75i/", None),
            ("//health?ü", Some("/health?%C3%BC")),
        ] {
            let found = cleaned(&sent.parse().unwrap(), route_of);
            assert_eq!(found.as_ref().map(|it| it.to_str().unwrap()), expected, "{sent}");
        }
        for (sent, expected) in [
            ("https://host/%68ealth?a=%20", Some("https://host/health?a=%20")),
            ("/v3/kv/put%3Fa", None),
            ("/v3/%zz", None),
            ("/%75i/api/backup", None),
            ("/instar/v1/modules/a/%62", None),
        ] {
            let found = decoded(&sent.parse().unwrap(), route_of);
            assert_eq!(found.map(|it| it.to_string()).as_deref(), expected, "{sent}");
        }
    }
}
