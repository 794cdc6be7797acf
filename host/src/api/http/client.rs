//! The per-connection context of the HTTP handlers.

use std::sync::Arc;

use super::loopback::Loopback;
use crate::api::context::Service;
use crate::api::net::listener::Protocols;

/// The state of one client connection.
pub(crate) struct Client<C> {
    pub(crate) service: Arc<Service<C>>,
    pub(crate) protocols: Protocols,
    /// Whether the connection uses TLS.
    pub(crate) is_secure: bool,
    /// The gateway's connection to the gRPC server.
    pub(crate) loopback: Loopback,
}
