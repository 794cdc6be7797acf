//! Tracks this member's client connections, and the tenant whose limits each one counts against.
//!
//! A connection is *unidentified* until it has served a known user: one that exists and has a role.
//! A connection is *revoked*, and then closed, when its streams may rest on permissions that a user
//! has lost, for example because the user has left its tenant.
//!
//! ```text
//! accepted ─> unidentified ─> a known user: its tenant's, or ordinary ─> the user leaves: revoked
//! ```
//!
//! Invariants:
//! - In a cluster that has never had tenants, this module closes no connection.
//! - Before a stream gets an event, its connection's users are checked against a state that
//!   includes the event. A periodic check would not be enough: a lagging member may apply, in one
//!   batch, the deletion of a tenant and the writes of a new tenant to the same keys.

mod connection;
mod unidentified;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use instar_config::logging;
use instar_node::scheduler::{Tenants, UserKind};
use parking_lot::Mutex;

pub(crate) use self::connection::{Address, ClientConnection};
use self::unidentified::Unidentified;
use crate::backend::{IdentityBackend, RequestError};
use crate::{limits, users};

pub(crate) struct Clients {
    pub(crate) tenants: Tenants,
    has_tenants: AtomicBool,
    /// The auth revision of a state at `revision` or later.
    auth_revision: AtomicU64,
    revision: AtomicU64,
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
            auth_revision: AtomicU64::new(0),
            revision: AtomicU64::new(0),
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

    /// Checks that a connection's streams may get the events up to `revision`.
    ///
    /// # Errors
    /// The connection is revoked, or the state cannot be read. Clients then watch again, with their
    /// current permissions.
    pub(crate) fn check_events(
        &self,
        backend: &impl IdentityBackend,
        connection: &ClientConnection,
        revision: i64,
    ) -> Result<(), RequestError> {
        if !connection.has_users() {
            return Ok(());
        }
        if revision.cast_unsigned() > self.revision.load(Ordering::Acquire) {
            self.read_auth_revision(backend)?;
        }
        self.identify_again(backend, connection)?;
        if connection.is_revoked() {
            return Err(RequestError::Unavailable("the user's tenant has changed".to_owned()));
        }
        Ok(())
    }

    /// Closes the connections that must end although they are idle. Calls `auth_changed` after
    /// authentication, users or roles have changed. Runs until the server stops.
    pub(crate) async fn supervise(&self, backend: &impl IdentityBackend, auth_changed: impl Fn()) {
        let mut checked = None;
        loop {
            let before = checked;
            if let Err(error) = self.check_all(backend, &mut checked).await {
                // The member is out of service, which is reported elsewhere.
                logging::debug!(%error, "cannot check the users of connections");
            }
            if checked != before {
                auth_changed();
            }
            tokio::time::sleep(limits::CONNECTION_CHECK_INTERVAL).await;
        }
    }

    /// `checked` is the auth revision of the last check.
    async fn check_all(
        &self,
        backend: &impl IdentityBackend,
        checked: &mut Option<u64>,
    ) -> Result<(), RequestError> {
        if !backend.is_authentication_on()? {
            self.has_tenants.store(false, Ordering::Relaxed);
            *checked = None;
            return Ok(());
        }
        let auth_revision = Some(self.read_auth_revision(backend)?);
        if *checked != auth_revision {
            self.has_tenants.store(!users::tenants(backend)?.is_empty(), Ordering::Relaxed);
            let all = Vec::from_iter(self.open.lock().all.values().map(Arc::downgrade));
            for connection in all {
                if let Some(connection) = connection.upgrade() {
                    self.identify_again(backend, &connection)?;
                    if self.has_tenants() {
                        connection.end_anonymous_watchers();
                    }
                }
                tokio::task::coop::consume_budget().await;
            }
            *checked = auth_revision;
        }
        if self.has_tenants() {
            let mut open = self.open.lock();
            open.unidentified.limit_each_address();
            open.limit_unidentified(self.connections);
        }
        Ok(())
    }

    fn read_auth_revision(&self, backend: &impl IdentityBackend) -> Result<u64, RequestError> {
        let revision = backend.revision();
        let found = users::record(|query| backend.query_local(query), "", false)?.auth_revision;
        self.auth_revision.fetch_max(found, Ordering::Relaxed);
        self.revision.store(revision, Ordering::Release);
        Ok(found)
    }

    fn identify_again(
        &self,
        backend: &impl IdentityBackend,
        connection: &ClientConnection,
    ) -> Result<(), RequestError> {
        let auth_revision = self.auth_revision.load(Ordering::Relaxed);
        for user in connection.users_before(auth_revision) {
            match self.identify(backend, connection, &user, auth_revision) {
                // The user has joined a tenant that is at its limits, so `set_user` has revoked the connection.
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
