//! The Auth service: users, roles, permissions and tokens.
//!
//! The state machine stores the data and serves every method except Authenticate. Passwords never
//! leave this module: the log, the state and backups contain only hashes.

use std::pin::pin;

use bytes::Bytes;
use instar_env::thread::spawn_blocking;
use instar_node::load::Stage;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::log::{EndedToken, SignOut};
use proto::instar::v1::{SignOutRequest, SignOutResponse};

use super::checks::check_metadata;
use super::request::Request;
use crate::auth::passwords;
use crate::auth::tokens::Login;
use crate::backend::{AuthBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::method::AuthMethod;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{EtcdRequest, Frame};
use crate::identity::{self, Caller};
use crate::limits;

/// The metadata with which a client announces that it may end its token by signing out.
const MAY_SIGN_OUT: &str = "instar-may-sign-out";

pub(crate) async fn unary<C: AuthBackend>(
    service: &Service<C>,
    method: AuthMethod,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let (kind, message) = match method {
        AuthMethod::Authenticate => return authenticate(service, caller, message).await,
        AuthMethod::AuthEnable => {
            check_metadata(service, caller, false)?;
            service.backend.read_index().await?;
            service.backend.check_auth_survives_rollback()?;
            (EtcdRequest::AuthEnable, message.clone())
        }
        AuthMethod::UserAdd => {
            let mut request = decode::<pb::AuthUserAddRequest>(message)?;
            check_metadata(service, caller, false)?;
            let password = std::mem::take(&mut request.password);
            let has_password = !request.options.as_ref().is_some_and(|options| options.no_password);
            if has_password {
                passwords::check(&password)?;
            }
            check_root(service, caller).await?;
            if has_password {
                request.hashed_password = hash(service, caller, password).await?;
            }
            (EtcdRequest::AuthUserAdd, request.encode_to_vec().into())
        }
        AuthMethod::UserChangePassword => {
            let mut request = decode::<pb::AuthUserChangePasswordRequest>(message)?;
            check_metadata(service, caller, false)?;
            let password = std::mem::take(&mut request.password);
            passwords::check(&password)?;
            check_root(service, caller).await?;
            if !password.is_empty() {
                request.hashed_password = hash(service, caller, password).await?;
            }
            (EtcdRequest::AuthUserChangePassword, request.encode_to_vec().into())
        }
        AuthMethod::Other(kind) => {
            check_metadata(service, caller, false)?;
            if kind == EtcdRequest::AuthDisable && service.settings.auth.is_required {
                let message =
                    "instar: this member runs with --require-auth, so authentication stays on";
                return Err(Status::new(Code::FailedPrecondition, message));
            }
            (kind, message.clone())
        }
    };
    let request = Request::new(service, caller, kind, &message);
    let admission = request.admit()?;
    request.serve(admission).await
}

/// Rejects a non-root caller before spending CPU time on a hash. Catches up first, because the
/// state machine would also decide on the latest state.
async fn check_root<C: AuthBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<(), Status> {
    service.backend.read_index().await?;
    identity::require_root(service, caller).await
}

async fn hash<C: AuthBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    password: String,
) -> Result<String, Status> {
    let cost = service.settings.auth.bcrypt_cost;
    // No user has an empty name, so new passwords get a share of their own.
    run_bcrypt(service, caller, "", move || passwords::hash(&password, cost)).await?
}

/// Runs `work` in a user's turn, which lasts until the work ends even if the client disconnects.
async fn run_bcrypt<C: AuthBackend, T: Send + 'static>(
    service: &Service<C>,
    caller: Caller<'_>,
    user: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    let from = caller.address().map(|address| address.ip());
    let turn = pin!(service.backend.scheduler().admit_password(user, from));
    let slots = caller.account.time(Stage::Queue, turn).await?;
    let working = spawn_blocking(move || {
        let _slots = slots;
        work()
    });
    working.await.map_err(|_| RequestError::Stopped)
}

/// Issues a token for a valid password.
async fn authenticate<C: AuthBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let pb::AuthenticateRequest { name, password } = decode(message)?;
    check_metadata(service, caller, false)?;
    service.backend.read_index().await?;
    let user = identity::login_record(service, &name).await?;
    if !user.enabled {
        let message = "etcdserver: authentication is not enabled";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    let rejected = |status: Status| {
        tracing::warn!(user = name, error = status.message, "invalid authentication was requested");
        Err(status)
    };
    if user.no_password {
        let message = "auth: authentication failed, password was given for no password user";
        return rejected(Status::new(Code::Unknown, message));
    }
    let hash = user.password_hash.clone();
    let verify = move || passwords::verify(&password, &hash);
    if !user.exists || !run_bcrypt(service, caller, &name, verify).await? {
        return rejected(Status::wrong_password());
    }
    service.clients.identify(
        &*service.backend,
        caller.connection,
        &name.as_str().into(),
        user.auth_revision,
    )?;
    if service.tokens.need_key() && service.backend.token_key()?.is_none() {
        service.backend.make_token_key().await?;
    }
    // The token is bound to the record that was checked, so a concurrent change to the user
    // invalidates it.
    let may_sign_out = caller.headers.get(MAY_SIGN_OUT).is_some_and(|value| value == "true");
    let login = Login { name: &name, user: &user, may_sign_out };
    let token = service.tokens.assign(login, identity::cluster(service)?)?;
    let response = pb::AuthenticateResponse { header: None, token };
    Ok(service.response(service.backend.revision(), &response))
}

/// Tokens.SignOut. While authentication is off, every token has already ended.
pub(crate) async fn sign_out<C: AuthBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    decode::<SignOutRequest>(message)?;
    check_metadata(service, caller, false)?;
    service.backend.read_index().await?;
    let principal = identity::require_authenticated(service, caller).await?;
    if let Some(user) = principal.name() {
        let message = "instar: the call has no token to end; a certificate cannot sign out";
        let token = principal.token().ok_or_else(|| Status::new(Code::InvalidArgument, message))?;
        let time_ms = service.backend.clock().time_ms;
        let kept = token.lifetime.saturating_add(limits::SIGN_OUT_MARGIN);
        let expired_ms = time_ms.saturating_add(kept.as_millis().try_into().unwrap_or(u64::MAX));
        let token = Some(EndedToken { id: token.id.to_vec().into(), expired_ms });
        service.backend.sign_out(SignOut { user: user.to_string(), token, time_ms }).await?;
    }
    Ok(service.response(service.backend.revision(), &SignOutResponse::default()))
}
