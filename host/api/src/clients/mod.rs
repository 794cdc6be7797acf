//! Tracks this member's client connections, and the tenant whose limits each one counts against.
//!
//! A connection is *unidentified* until it has served a known user: one that exists and has a role.
//! A connection is closed when it counts against a tenant that its user has left.
//!
//! ```text
//! accepted ─> unidentified ─> a known user: its tenant's, or ordinary ─> the user leaves: closed
//! ```
//!
//! Invariant: in a cluster that has never had tenants, this module closes no connection.

mod connection;
mod unidentified;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use instar_node::scheduler::{Tenants, UserKind};
use parking_lot::Mutex;

pub(crate) use self::connection::{Address, ClientConnection};
use self::unidentified::Unidentified;
use crate::backend::{IdentityBackend, RequestError};
use crate::{limits, users};

pub(crate) struct Clients {
    pub(crate) tenants: Tenants,
    has_tenants: AtomicBool,
    connections: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    all: BTreeMap<u64, Arc<ClientConnection>>,
    unidentified: Unidentified,
    last_number: u64,
}

impl Open {
    /// Connections without a known user may take half of the slots that the other connections leave free, and
    /// always a fixed minimum, so that many clients that reconnect at once can still log in.
    fn limit_unidentified(&mut self, connections: usize) {
        let left = connections.saturating_sub(self.all.len() - self.unidentified.count);
        self.unidentified
            .limit_all((left / 2).max(connections.div_ceil(limits::UNIDENTIFIED_DIVISOR)));
    }
}

/// Keeps a connection among the open ones until it is dropped.
pub(crate) struct Registered<'a> {
    clients: &'a Clients,
    pub(crate) connection: Arc<ClientConnection>,
}

impl Clients {
    /// `connections` is the member's limit.
    pub(crate) fn new(connections: usize, names_in_metrics: bool) -> Self {
        Self {
            tenants: Tenants::new(connections, names_in_metrics),
            has_tenants: AtomicBool::new(false),
            connections,
            open: Mutex::default(),
        }
    }

    /// Whether authentication was on, and there were tenants, at the last check.
    pub(crate) fn has_tenants(&self) -> bool {
        self.has_tenants.load(Ordering::Relaxed)
    }

    pub(crate) fn register(&self, address: Address) -> Registered<'_> {
        let mut open = self.open.lock();
        if self.has_tenants() {
            open.limit_unidentified(self.connections);
        }
        open.last_number += 1;
        let connection = Arc::new(ClientConnection::new(address, open.last_number));
        open.all.insert(connection.number, connection.clone());
        open.unidentified.insert(&connection);
        Registered { clients: self, connection }
    }

    /// Records that a connection serves an authenticated user, and counts it for that user's tenant.
    ///
    /// # Errors
    /// The tenant has no room for the connection, or the state cannot be read.
    pub(crate) fn identify(
        &self,
        backend: &impl IdentityBackend,
        connection: &ClientConnection,
        user: &Arc<str>,
        auth_revision: u64,
    ) -> Result<UserKind, RequestError> {
        if let Some(kind) = connection.kind_of(user, auth_revision) {
            return Ok(kind);
        }
        let kind = self.tenants.kind_of(user, auth_revision, || users::kind(backend, user))?;
        connection.set_user(user, auth_revision, &kind, self.has_tenants())?;
        if !matches!(kind, UserKind::Unknown) {
            self.open.lock().unidentified.remove(connection);
        }
        Ok(kind)
    }

    /// Closes the connections that must end. `checked` is the auth revision of the last check.
    pub(crate) async fn check_all(
        &self,
        backend: &impl IdentityBackend,
        checked: &mut Option<u64>,
    ) -> Result<(), RequestError> {
        if !backend.is_authentication_on()? {
            self.has_tenants.store(false, Ordering::Relaxed);
            *checked = None;
            return Ok(());
        }
        let auth_revision = users::auth_revision(backend)?;
        if *checked != Some(auth_revision) {
            self.has_tenants.store(!users::tenants(backend)?.is_empty(), Ordering::Relaxed);
            let all = Vec::from_iter(self.open.lock().all.values().map(Arc::downgrade));
            for connection in all {
                if let Some(connection) = connection.upgrade() {
                    self.identify_again(backend, &connection, auth_revision)?;
                }
                tokio::task::coop::consume_budget().await;
            }
            *checked = Some(auth_revision);
        }
        if self.has_tenants() {
            let mut open = self.open.lock();
            open.unidentified.limit_each_address();
            open.limit_unidentified(self.connections);
        }
        Ok(())
    }

    fn identify_again(
        &self,
        backend: &impl IdentityBackend,
        connection: &ClientConnection,
        auth_revision: u64,
    ) -> Result<(), RequestError> {
        for user in connection.users_before(auth_revision) {
            match self.identify(backend, connection, &user, auth_revision) {
                // The user has joined a tenant that is at its limits, so `set_user` closes the connection.
                Ok(_) | Err(RequestError::TooManyRequests) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        let mut open = self.clients.open.lock();
        open.all.remove(&self.connection.number);
        open.unidentified.remove(&self.connection);
    }
}
