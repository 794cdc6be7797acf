//! The state of one client connection: the users that it has served, and the tenant that it counts
//! against. It covers every route: gRPC, the gateway, a WebSocket and the console.
//!
//! Invariants:
//! - The connection and all its calls count against the first tenant that it has served.
//! - A connection that must close does so within `limits::CLOSE_GRACE`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use instar_node::scheduler::{Permit, Tenant, UserKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::backend::RequestError;
use crate::limits;

/// The address of a client. `None` for a Unix socket.
pub(crate) type Address = Option<SocketAddr>;

pub(crate) struct ClientConnection {
    pub(crate) address: Address,
    /// The connection's sequence number. A later connection has a higher number.
    pub(super) number: u64,
    pub(super) opened: Instant,
    state: Mutex<State>,
    phase: watch::Sender<Phase>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Open,
    /// Calls in flight may still end.
    Closing,
    Closed,
}

#[derive(Default)]
struct State {
    /// The users that the connection has served, each with the auth revision at which it was looked up.
    users: BTreeMap<Arc<str>, (u64, UserKind)>,
    calls: usize,
    charged: Option<Charged>,
}

struct Charged {
    tenant: Arc<Tenant>,
    _connection: [Permit; 2],
    calls: Permit,
    wide: Option<Permit>,
}

impl ClientConnection {
    pub(super) fn new(address: Address, number: u64) -> Self {
        let phase = watch::Sender::new(Phase::Open);
        Self { address, number, opened: Instant::now(), state: Mutex::default(), phase }
    }

    /// Counts a call until [`Self::end_call`]. Returns false if its tenant has too many.
    pub(crate) fn begin_call(&self) -> bool {
        let mut state = self.state.lock();
        if let Some(charged) = &mut state.charged
            && !charged.calls.increment()
        {
            charged.tenant.note_refusal("calls");
            return false;
        }
        state.calls += 1;
        true
    }

    pub(crate) fn end_call(&self) {
        let mut state = self.state.lock();
        state.calls -= 1;
        if let Some(charged) = &mut state.charged {
            charged.calls.decrement();
        }
    }

    pub(super) fn calls(&self) -> usize {
        self.state.lock().calls
    }

    /// Whether the connection may take one of the member's large HTTP/2 receive windows.
    pub(crate) fn may_widen(&self, has_tenants: bool) -> bool {
        let mut state = self.state.lock();
        let is_known = state.users.values().any(|(_, kind)| !matches!(kind, UserKind::Unknown));
        let Some(charged) = &mut state.charged else { return is_known || !has_tenants };
        if charged.wide.is_none() {
            charged.wide = charged.tenant.widen();
        }
        charged.wide.is_some()
    }

    /// Returns once the connection must accept no further call.
    pub(crate) async fn closing(&self) {
        self.reached(Phase::Closing).await;
    }

    /// Returns once the socket must be dropped, even if calls are still in flight.
    pub(crate) async fn closed(&self) {
        self.closing().await;
        // Either outcome ends the grace period.
        let _ = timeout(limits::CLOSE_GRACE, self.reached(Phase::Closed)).await;
    }

    async fn reached(&self, phase: Phase) {
        // Cannot fail, because `self` has the sender.
        let _ = self.phase.subscribe().wait_for(|it| *it >= phase).await;
    }

    pub(super) fn advance(&self, phase: Phase) {
        self.phase.send_modify(|it| *it = phase.max(*it));
    }

    /// `None` if the user was not looked up since that auth revision.
    pub(super) fn kind_of(&self, user: &str, auth_revision: u64) -> Option<UserKind> {
        match self.state.lock().users.get(user) {
            Some((at, kind)) if *at >= auth_revision => Some(kind.clone()),
            _ => None,
        }
    }

    pub(super) fn users_before(&self, auth_revision: u64) -> Vec<Arc<str>> {
        let state = self.state.lock();
        let outdated = state.users.iter().filter(|(_, (at, _))| *at < auth_revision);
        outdated.map(|(user, _)| user.clone()).collect()
    }

    /// Records the result of looking up a user, and closes the connection if it no longer counts as it should.
    ///
    /// # Errors
    /// The user's tenant is at its limit of connections or calls. The connection then closes.
    pub(super) fn set_user(
        &self,
        user: &Arc<str>,
        auth_revision: u64,
        kind: &UserKind,
        has_tenants: bool,
    ) -> Result<(), RequestError> {
        let mut state = self.state.lock();
        let mut must_close = match (state.users.get(user), kind) {
            (Some((at, _)), _) if *at >= auth_revision => return Ok(()),
            (Some((_, UserKind::OfTenant(old))), UserKind::OfTenant(new)) => !Arc::ptr_eq(old, new),
            (Some((_, UserKind::OfTenant(_))), _) => true,
            (Some((_, UserKind::Ordinary)), UserKind::Unknown) => has_tenants,
            _ => false,
        };
        let mut result = Ok(());
        if let (Some(tenant), None) = (kind.tenant(), &state.charged) {
            state.charged = Charged::new(tenant, state.calls);
            if state.charged.is_none() {
                must_close = true;
                result = Err(RequestError::TooManyRequests);
            }
        }
        if must_close {
            self.advance(Phase::Closing);
        }
        if result.is_ok() {
            state.users.insert(user.clone(), (auth_revision, kind.clone()));
        }
        result
    }
}

impl Charged {
    fn new(tenant: &Arc<Tenant>, calls: usize) -> Option<Self> {
        let (_connection, calls) = (tenant.connect()?, tenant.begin_calls(calls)?);
        Some(Self { tenant: tenant.clone(), _connection, calls, wide: None })
    }
}
