//! The HTTP routes: their paths, the listeners that serve them, and the web pages that may use them.
//!
//! Invariant: the router serves a request only as a [`Route`], after that route's [`Guard`].

use http::Request;
use http::header::CONTENT_TYPE;

use crate::grpc::method::Method;
use crate::net::listener::Protocols;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Console,
    GatewayRoot,
    Gateway,
    ModuleCall,
    ModuleQuery,
    Metrics,
    Vars,
    Version,
    Health,
    Checks,
    /// The path of a gRPC method, in a request that is not gRPC.
    Grpc,
    Unknown,
}

/// The web pages that may use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    /// Only the console's own pages, which the console checks itself.
    Console,
    /// Pages of this listener's origin, and those that the operator has allowed with `--cors`.
    Instar,
    /// The same, but a port that is not on loopback may be reached by any name, and any page may send a GET.
    Etcd,
    NoPages,
}

/// A path that ends in `*` is a prefix.
pub(crate) const PATHS: [(&str, Route); 13] = [
    ("/ui", Route::Console),
    ("/ui/*", Route::Console),
    ("/v3", Route::GatewayRoot),
    ("/v3/*", Route::Gateway),
    // The prefix that etcd 3.3 used.
    ("/v3beta/*", Route::Gateway),
    ("/instar/v1/modules/*", Route::ModuleCall),
    ("/instar/v1/queries/*", Route::ModuleQuery),
    ("/metrics", Route::Metrics),
    ("/debug/vars", Route::Vars),
    ("/version", Route::Version),
    ("/health", Route::Health),
    ("/livez*", Route::Checks),
    ("/readyz*", Route::Checks),
];

/// Whether a request is a gRPC call. As in etcd, a path of the JSON gateway is not one, whatever the
/// content type says.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    let path = request.uri().path();
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
        && !path.starts_with("/v3/")
        && !path.starts_with("/v3beta/")
}

impl Route {
    /// The route of a path on a listener, and the rest of the path after the route's prefix.
    pub(crate) fn find(path: &str, protocols: Protocols, has_gateway: bool) -> (Route, &str) {
        let found = PATHS.iter().find_map(|(pattern, route)| match pattern.strip_suffix('*') {
            Some(prefix) => Some((*route, path.strip_prefix(prefix)?)),
            None => (path == *pattern).then_some((*route, "")),
        });
        let found = found.or_else(|| Method::find(path).map(|_| (Route::Grpc, "")));
        let served = found.filter(|(route, _)| route.is_served(protocols, has_gateway));
        served.unwrap_or((Route::Unknown, ""))
    }

    fn is_served(self, protocols: Protocols, has_gateway: bool) -> bool {
        let is_for_clients = protocols != Protocols::MetricsOnly;
        match self {
            Route::GatewayRoot | Route::Gateway => is_for_clients && has_gateway,
            Route::ModuleCall | Route::ModuleQuery | Route::Vars | Route::Version => is_for_clients,
            Route::Metrics | Route::Health | Route::Checks | Route::Grpc | Route::Unknown => true,
            // Where `Port::has_console` is false, the response says how to turn it on.
            Route::Console => true,
        }
    }

    pub(crate) fn guard(self) -> Guard {
        match self {
            Route::Console => Guard::Console,
            Route::ModuleCall | Route::ModuleQuery => Guard::Instar,
            Route::GatewayRoot
            | Route::Gateway
            | Route::Metrics
            | Route::Vars
            | Route::Version
            | Route::Health
            | Route::Checks
            | Route::Unknown => Guard::Etcd,
            // With TLS a browser speaks HTTP/2, and makes a real gRPC call if its preflight request
            // succeeds. That would reach every method, including uploads.
            Route::Grpc => Guard::NoPages,
        }
    }
}
