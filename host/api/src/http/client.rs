//! The per-connection context of the HTTP handlers.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::loopback::Loopback;
use crate::clients::ClientConnection;
use crate::context::Service;
use crate::identity::CertificateName;
use crate::net::listener::Port;

/// The state of one client connection.
pub(crate) struct Client<C> {
    pub(crate) service: Arc<Service<C>>,
    pub(crate) port: Port,
    /// Whether the listener serves the web console.
    pub(crate) has_console: bool,
    /// Whether the connection uses TLS.
    pub(crate) is_secure: bool,
    pub(crate) certificate_name: Option<CertificateName>,
    pub(crate) connection: Arc<ClientConnection>,
    /// The gateway's connection to the gRPC server.
    pub(crate) loopback: Loopback,
    /// The console's, on which `certificate_name` identifies the user.
    pub(crate) console_loopback: Loopback,
    /// Until it is dropped, the connection counts as open, for the limit and at shutdown.
    pub(crate) _open: oneshot::Sender<Infallible>,
}
