//! The parts of the API that a take-over reuses to serve the client ports while it forwards to
//! etcd, so that the same TLS settings and checks apply.

pub use crate::connection::secure;
pub use crate::http::cors::check_etcd_route;
pub use crate::http::gateway::unavailable as gateway_unavailable;
pub use crate::http::response::{HttpResponse, JSON, TEXT, error, reply};
pub use crate::http::routes::is_grpc;
pub use crate::identity::{FROM_GATEWAY, token};
pub use crate::limits::HTTP1_HEADERS;
pub use crate::net::http2::Inspected;
pub use crate::net::listener::Port;
pub use crate::net::malformed::report_http1;
pub use crate::net::socket::Detached;
pub use crate::workers::serve_each;
