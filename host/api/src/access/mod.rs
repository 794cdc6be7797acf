//! Ends a call that is still open when its access is withdrawn.
//!
//! ```text
//! state ─> Access: has anything changed? ─> User: this user's rights ─> CallAccess: one call
//! ```
//!
//! Invariants:
//! - Before a call queues a message, it is checked against a state that is at least as new as the message.
//!   A periodic check would not be enough: a lagging member applies a withdrawal and later writes in one
//!   batch. The periodic check only ends the calls that are idle.
//! - A call is checked by its user's name. The expiry of its token ends no call.
//! - A change wakes only the calls of the users whose rights differ afterwards.

mod call;
mod rights;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::call::{CallAccess, Credential, Generation, Token, Withdrawal};
use self::rights::Rights;
use crate::backend::{IdentityBackend, RequestError};
use crate::users;

/// The rights of the users that have open calls on this member.
pub(crate) struct Access {
    /// The applied index at which `seen` was read.
    index: AtomicU64,
    /// Counts the changes of `seen`, from 1.
    version: AtomicU64,
    seen: Mutex<Option<AuthState>>,
    users: Mutex<BTreeMap<Arc<str>, Arc<User>>>,
}

/// Differs after any change of access. `None` stands for authentication being off.
#[derive(PartialEq, Eq)]
struct AuthState {
    auth_revision: u64,
    sign_outs: u64,
}

/// A user that has open calls. The empty name stands for callers without credentials.
struct User {
    name: Arc<str>,
    known: Mutex<Known>,
    changed: watch::Sender<()>,
}

#[derive(Clone, Default)]
struct Known {
    /// The version of [`Access`] for which the rights were read.
    version: u64,
    auth_revision: u64,
    /// Counts the changes of `rights`.
    generation: Generation,
    /// `None` while authentication is off.
    rights: Option<Arc<Rights>>,
}

impl Default for Access {
    fn default() -> Self {
        let (seen, users) = Default::default();
        Access { index: u64::MAX.into(), version: 1.into(), seen, users }
    }
}

impl Access {
    /// A number that has changed if any access has, up to this member's latest state.
    pub(crate) fn version(&self, backend: &impl IdentityBackend) -> Result<u64, RequestError> {
        if backend.latest_index() != self.index.load(Ordering::Acquire) {
            let mut seen = self.seen.lock();
            // Before the state, so that the state is at least as new.
            let index = backend.latest_index();
            let state = AuthState::read(backend)?;
            if *seen != state {
                *seen = state;
                self.version.fetch_add(1, Ordering::AcqRel);
            }
            self.index.store(index, Ordering::Release);
        }
        Ok(self.version.load(Ordering::Acquire))
    }

    /// Wakes the calls whose users' rights have changed, and forgets the users without calls.
    pub(crate) async fn check_users(
        &self,
        backend: &impl IdentityBackend,
    ) -> Result<(), RequestError> {
        let users = {
            let mut users = self.users.lock();
            users.retain(|_, user| Arc::strong_count(user) > 1);
            Vec::from_iter(users.values().cloned())
        };
        for user in users {
            user.known_at(backend, self.version(backend)?)?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    fn user(&self, name: &Arc<str>) -> Arc<User> {
        let new = || {
            let (known, changed) = Default::default();
            Arc::new(User { name: name.clone(), known, changed })
        };
        self.users.lock().entry(name.clone()).or_insert_with(new).clone()
    }
}

impl AuthState {
    fn read(backend: &impl IdentityBackend) -> Result<Option<AuthState>, RequestError> {
        if !backend.is_authentication_on()? {
            return Ok(None);
        }
        let auth_revision = users::auth_revision(backend)?;
        Ok(Some(AuthState { auth_revision, sign_outs: backend.sign_out_count()? }))
    }
}

impl User {
    /// The user's rights at `version` or later.
    fn known_at(
        &self,
        backend: &impl IdentityBackend,
        version: u64,
    ) -> Result<Known, RequestError> {
        let mut known = self.known.lock();
        if known.version < version {
            let (auth_revision, rights) = Rights::read(backend, &self.name)?;
            if known.rights.as_deref() != rights.as_ref() {
                known.rights = rights.map(Arc::new);
                known.generation.0 += 1;
                self.changed.send_replace(());
            }
            (known.version, known.auth_revision) = (version, auth_revision);
        }
        Ok(known.clone())
    }
}
