//! The Auth service: users, roles and permissions, and the tokens of users.
//!
//! The machine keeps all of it, and answers all but Authenticate. Passwords do not get beyond this module: the log, the
//! state and backups have their hashes.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;

use super::kv::{self, decode};
use crate::api::auth::identity::{self, Caller};
use crate::api::auth::passwords::Passwords;
use crate::api::backend::Backend;
use crate::api::grpc::backpressure::Turn;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::wire::{self, EtcdRequest, Frame};
use crate::api::grpc::{Service, check_metadata};

/// What the service is called.
pub(crate) const SERVICE: &str = "etcdserverpb.Auth";

/// Its methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    Authenticate,
    AuthEnable,
    UserAdd,
    UserChangePassword,
    /// Those that the host only passes on.
    Other(EtcdRequest),
}

impl AuthMethod {
    pub(crate) fn find(path: &str) -> Option<AuthMethod> {
        use EtcdRequest as Request;
        let name = path.strip_prefix('/')?.strip_prefix(SERVICE)?.strip_prefix('/')?;
        Some(match name {
            "Authenticate" => AuthMethod::Authenticate,
            "AuthEnable" => AuthMethod::AuthEnable,
            "AuthDisable" => AuthMethod::Other(Request::AuthDisable),
            "AuthStatus" => AuthMethod::Other(Request::AuthStatus),
            "UserAdd" => AuthMethod::UserAdd,
            "UserGet" => AuthMethod::Other(Request::AuthUserGet),
            "UserList" => AuthMethod::Other(Request::AuthUserList),
            "UserDelete" => AuthMethod::Other(Request::AuthUserDelete),
            "UserChangePassword" => AuthMethod::UserChangePassword,
            "UserGrantRole" => AuthMethod::Other(Request::AuthUserGrantRole),
            "UserRevokeRole" => AuthMethod::Other(Request::AuthUserRevokeRole),
            "RoleAdd" => AuthMethod::Other(Request::AuthRoleAdd),
            "RoleGet" => AuthMethod::Other(Request::AuthRoleGet),
            "RoleList" => AuthMethod::Other(Request::AuthRoleList),
            "RoleDelete" => AuthMethod::Other(Request::AuthRoleDelete),
            "RoleGrantPermission" => AuthMethod::Other(Request::AuthRoleGrantPermission),
            "RoleRevokePermission" => AuthMethod::Other(Request::AuthRoleRevokePermission),
            _ => return None,
        })
    }
}

pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: AuthMethod,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let (kind, message) = match method {
        AuthMethod::Authenticate => return authenticate(service, caller, message).await,
        AuthMethod::AuthEnable => {
            check_metadata(service, caller, false)?;
            service.coordinator.read_index().await?;
            service.coordinator.check_way_back()?;
            (EtcdRequest::AuthEnable, message.clone())
        }
        AuthMethod::UserAdd => {
            let mut request = decode::<pb::AuthUserAddRequest>(message)?;
            check_metadata(service, caller, false)?;
            let password = std::mem::take(&mut request.password);
            let has_password = !request.options.as_ref().is_some_and(|options| options.no_password);
            if has_password {
                Passwords::check(&password)?;
            }
            check_root(service, caller).await?;
            if has_password {
                request.hashed_password = service.passwords.hash(password).await?;
            }
            (EtcdRequest::AuthUserAdd, request.encode_to_vec().into())
        }
        AuthMethod::UserChangePassword => {
            let mut request = decode::<pb::AuthUserChangePasswordRequest>(message)?;
            check_metadata(service, caller, false)?;
            let password = std::mem::take(&mut request.password);
            Passwords::check(&password)?;
            check_root(service, caller).await?;
            if !password.is_empty() {
                request.hashed_password = service.passwords.hash(password).await?;
            }
            (EtcdRequest::AuthUserChangePassword, request.encode_to_vec().into())
        }
        AuthMethod::Other(kind) => {
            check_metadata(service, caller, false)?;
            (kind, message.clone())
        }
    };
    let request = wire::etcd_request(kind, &message);
    let admission = service.coordinator.admit(&request)?;
    kv::serve(service, caller, (kind, request, message.len()), admission, turn).await
}

/// Refuses whoever would have a processor busy for nothing. The state has to be new: the machine would decide by that, too.
async fn check_root<C: Backend>(service: &Service<C>, caller: Caller<'_>) -> Result<(), Status> {
    service.coordinator.read_index().await?;
    identity::require_root(service, caller).await
}

/// Gives a token for a password.
async fn authenticate<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let pb::AuthenticateRequest { name, password } = decode(message)?;
    check_metadata(service, caller, false)?;
    service.coordinator.read_index().await?;
    let user = identity::user_to_log_in(service, &name).await?;
    if !user.enabled {
        let message = "etcdserver: authentication is not enabled";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    let refused = |status: Status| {
        tracing::warn!(user = name, error = status.message, "invalid authentication was requested");
        Err(status)
    };
    if user.no_password {
        let message = "auth: authentication failed, password was given for no password user";
        return refused(Status::new(Code::Unknown, message));
    }
    if !user.exists || !service.passwords.is_right(password, user.password_hash.clone()).await? {
        return refused(Status::wrong_password());
    }
    if service.tokens.need_key() && service.coordinator.token_key()?.is_none() {
        service.coordinator.make_token_key().await?;
    }
    // What has become of the user meanwhile ends the token, too: it goes by the password that was shown.
    let token = service.tokens.assign(&name, &user, identity::cluster(service)?)?;
    let response = pb::AuthenticateResponse { header: None, token };
    Ok(service.response(service.coordinator.revision(), &response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::grpc::descriptors;

    #[test]
    fn all_methods_of_the_service_are_served() {
        let methods: Vec<_> = descriptors::all()
            .filter(|method| method.parent_service().full_name() == SERVICE)
            .collect();
        assert_eq!(methods.len(), 17);
        for method in methods {
            let path = format!("/{SERVICE}/{}", method.name());
            assert!(AuthMethod::find(&path).is_some(), "{path}");
        }
        for path in ["/etcdserverpb.Auth", "/etcdserverpb.Auth/", "/etcdserverpb.Auth/Userget", ""]
        {
            assert_eq!(AuthMethod::find(path), None);
        }
    }
}
