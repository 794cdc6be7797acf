//! The access of one call: the credential that it was opened with, and the right that it uses.
//!
//! Invariant: a call whose access is withdrawn never gets it back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use parking_lot::Mutex;
use proto::instar::kv::Identity;
use proto::instar::kv::auth_check::Right;
use tokio::sync::Notify;

use super::rights::Rights;
use super::{Access, Known, User};
use crate::auth::tokens::TokenId;
use crate::backend::{IdentityBackend, RequestError};
use crate::grpc::status::{Code, Status};
use crate::users;

/// What a call was opened with.
pub(crate) struct Credential {
    /// The caller's user name. Empty for an unauthenticated caller.
    pub(crate) user: Arc<str>,
    /// The caller's token. `None` if the caller has authenticated with a certificate.
    pub(crate) token: Option<Arc<Token>>,
}

/// A token that has been verified.
#[derive(Debug)]
pub(crate) struct Token {
    pub(crate) id: TokenId,
    pub(crate) lifetime: Duration,
    pub(crate) may_sign_out: bool,
    /// The hash of the password for which the token was valid.
    pub(crate) password_hash: Bytes,
    /// False for a JWT from before the last change of users and roles, which only some calls accept.
    pub(crate) is_current: bool,
}

/// Differs once the rights of a call's user have changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Generation(pub(super) u64);

/// Why a call must end.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Withdrawal {
    #[error("authentication has been enabled")]
    Anonymous,
    #[error("its user has been deleted")]
    UserDeleted,
    #[error("its user's password has changed")]
    PasswordChanged,
    #[error("its user has signed out")]
    SignedOut,
    #[error("its user's tenant has changed")]
    TenantChanged,
    #[error("its user has lost the permission")]
    PermissionLost,
    #[error("its user's permissions cannot be read")]
    Unknown,
}

impl Withdrawal {
    /// The status with which etcd's clients log in again, and resume their watchers or are told why not.
    pub(crate) fn asking_to_reopen(&self) -> Status {
        Status::new(Code::Unavailable, format!("instar: the call has ended, because {self}"))
    }
}

/// What a new call would get, which clients know how to handle.
impl From<Withdrawal> for Status {
    fn from(withdrawal: Withdrawal) -> Status {
        match withdrawal {
            Withdrawal::Anonymous => {
                Status::new(Code::InvalidArgument, "etcdserver: user name is empty")
            }
            Withdrawal::PasswordChanged | Withdrawal::SignedOut => Status::invalid_token(),
            Withdrawal::UserDeleted | Withdrawal::PermissionLost => Status::permission_denied(),
            Withdrawal::TenantChanged | Withdrawal::Unknown => withdrawal.asking_to_reopen(),
        }
    }
}

pub(crate) struct CallAccess {
    access: Arc<Access>,
    /// Whether the credential also stands for the call's later requests, after its token has expired.
    keeps_its_user: bool,
    /// Set by the call's first successful permission check.
    opened: OnceLock<(Credential, Arc<User>)>,
    /// The version of [`Access`] at the last successful check, or 0, and the generation at that version.
    version: AtomicU64,
    generation: AtomicU64,
    state: Mutex<State>,
    /// Notified when the call is opened, and when its access is withdrawn.
    changed: Notify,
}

#[derive(Default)]
struct State {
    right: Option<Right>,
    /// The user's permissions at the last check while authentication was on.
    rights: Option<Arc<Rights>>,
    withdrawal: Option<Withdrawal>,
}

impl CallAccess {
    pub(crate) fn new(access: Arc<Access>, keeps_its_user: bool) -> CallAccess {
        let (opened, version, generation, state, changed) = Default::default();
        CallAccess { access, keeps_its_user, opened, version, generation, state, changed }
    }

    /// Records that the call has passed a permission check. `right` replaces the one that it has used so far.
    pub(crate) fn hold(
        &self,
        backend: &impl IdentityBackend,
        credential: impl FnOnce() -> Credential,
        right: Option<Right>,
    ) -> Result<(), Withdrawal> {
        self.opened.get_or_init(|| {
            self.changed.notify_one();
            let credential = credential();
            let user = self.access.user(&credential.user);
            (credential, user)
        });
        let mut state = self.state.lock();
        if state.right != right {
            state.right = right;
            self.version.store(0, Ordering::Relaxed);
        }
        drop(state);
        self.check(backend).map(drop)
    }

    /// The user that the call goes on acting for when its token is no longer valid.
    pub(crate) fn kept_user(&self) -> Option<&str> {
        let (Credential { user, token }, _) = self.opened.get()?;
        (self.keeps_its_user && token.as_ref()?.is_current).then_some(user)
    }

    /// Checks the credential and the right against this member's latest state.
    pub(crate) fn check(&self, backend: &impl IdentityBackend) -> Result<Generation, Withdrawal> {
        let Some((credential, user)) = self.opened.get() else { return Ok(Generation::default()) };
        let version = self.access.version(backend);
        if version.as_ref().is_ok_and(|it| *it == self.version.load(Ordering::Relaxed)) {
            return Ok(self.generation());
        }
        self.unless_withdrawn(|state| {
            let version = version.map_err(unknown)?;
            let known = user.known_at(backend, version).map_err(unknown)?;
            match &known.rights {
                Some(rights) => {
                    credential.check(state.rights.replace(rights.clone()).as_deref(), rights)?;
                }
                // A call from before authentication counts against no tenant.
                None => _ = state.rights.get_or_insert_default(),
            }
            if let Some(right) = &state.right
                && !permits(backend, user, &known, right)?
            {
                return Err(Withdrawal::PermissionLost);
            }
            self.generation.store(known.generation.0, Ordering::Relaxed);
            self.version.store(version, Ordering::Relaxed);
            Ok(known.generation)
        })
    }

    /// Whether the call's user has a right that the call does not hold as a whole, such as one watcher's.
    pub(crate) fn permits(
        &self,
        backend: &impl IdentityBackend,
        right: &Right,
    ) -> Result<bool, Withdrawal> {
        self.unless_withdrawn(|_| {
            let (_, user) = self.opened.get().ok_or(Withdrawal::Unknown)?;
            let version = self.access.version(backend).map_err(unknown)?;
            permits(backend, user, &user.known_at(backend, version).map_err(unknown)?, right)
        })
    }

    /// Why the call must end, if a check has found a reason.
    pub(crate) fn withdrawal(&self) -> Option<Withdrawal> {
        self.state.lock().withdrawal.clone()
    }

    /// The generation at the last check.
    pub(crate) fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Relaxed))
    }

    /// Waits until the call must end. Its task is also woken by each change of its user's rights.
    pub(crate) async fn withdrawn(&self, backend: &impl IdentityBackend) -> Withdrawal {
        let mut user_changed = loop {
            match self.opened.get() {
                Some((_, user)) => break user.changed.subscribe(),
                None => self.changed.notified().await,
            }
        };
        loop {
            if let Err(withdrawal) = self.check(backend) {
                return withdrawal;
            }
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                // Cannot fail, because this call keeps the user.
                _ = user_changed.changed() => {}
            }
        }
    }

    fn unless_withdrawn<T>(
        &self,
        check: impl FnOnce(&mut State) -> Result<T, Withdrawal>,
    ) -> Result<T, Withdrawal> {
        let mut state = self.state.lock();
        state.withdrawal.clone().map_or(Ok(()), Err)?;
        check(&mut state).inspect_err(|withdrawal| {
            state.withdrawal = Some(withdrawal.clone());
            self.version.store(0, Ordering::Relaxed);
            self.changed.notify_one();
        })
    }
}

impl Credential {
    /// `before` are the user's rights at the call's last check.
    fn check(&self, before: Option<&Rights>, rights: &Rights) -> Result<(), Withdrawal> {
        let token = self.token.as_deref();
        Err(match before {
            _ if self.user.is_empty() => Withdrawal::Anonymous,
            Some(before) if before.exists && !rights.exists => Withdrawal::UserDeleted,
            Some(before) if before.tenant != rights.tenant => Withdrawal::TenantChanged,
            _ if token.is_some_and(|it| it.password_hash != rights.password_hash) => {
                Withdrawal::PasswordChanged
            }
            _ if token.is_some_and(|it| rights.ended_tokens.iter().any(|id| *id == it.id[..])) => {
                Withdrawal::SignedOut
            }
            _ => return Ok(()),
        })
    }
}

fn permits(
    backend: &impl IdentityBackend,
    user: &User,
    known: &Known,
    right: &Right,
) -> Result<bool, Withdrawal> {
    if known.rights.as_ref().is_none_or(|rights| rights.include(right)) {
        return Ok(true);
    }
    // With this revision, the state machine cannot grant it by a later change that these rights do not show.
    let identity = Identity { user: user.name.to_string(), auth_revision: known.auth_revision };
    match users::check(|query| backend.query_local(query), Some(identity), right.clone()) {
        Ok(()) => Ok(true),
        Err(RequestError::Rejected(_)) => Ok(false),
        Err(error) => Err(unknown(error)),
    }
}

/// The member is then out of service, which is reported elsewhere.
fn unknown(error: RequestError) -> Withdrawal {
    logging::debug!(%error, "cannot check the access of an open call");
    Withdrawal::Unknown
}
