//! Identifies the caller from its token or certificate, and attaches that identity to each request
//! for the state machine.
//!
//! ```text
//! token ─> Tokens: read the user name ─> state machine: look the user up ─> Tokens: verify
//! ```
//!
//! - The host only authenticates. The state machine authorises.
//! - A call without credentials costs one header lookup, and nothing is appended to its requests.
//! - The host's internal requests are flagged (`Principal::host`). A client's request never is.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, request};
use instar_apply::{Standby, internal_identity};
use instar_config::logging;
use instar_node::load::{Account, Source};
use instar_node::scheduler::{ClientId, UserKind};
use instar_runtime::QueryError;
use prost::Message;
use proto::instar::kv;
use proto::instar::kv::auth_check::Right;

use super::access::{CallAccess, Credential, Token};
use super::auth::tokens::Cluster;
use super::backend::{IdentityBackend, ProcedureBackend, RequestError};
use super::clients::{Address, ClientConnection};
use super::context::Service;
use super::grpc::backpressure::SendBacklog;
use super::grpc::status::{Code, Status};
use crate::{limits, users};

const OLD_AUTH_REVISION: &str = "etcdserver: revision of auth store is old";
const TOKEN: HeaderName = HeaderName::from_static("token");
/// Marks a call that a gateway makes for someone else. As in etcd, the gateway's certificate then
/// identifies no user.
pub const FROM_GATEWAY: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// The name in a client certificate that identifies the user (`--client-cert-user-from`). The
/// connection adds it to the extensions of each request. The gateway's loopback connection has
/// none, and the console's has that of its client.
#[derive(Debug, Clone)]
pub(crate) struct CertificateName(pub(crate) Arc<str>);

/// The metadata and credentials of a call.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) headers: &'a HeaderMap,
    certificate_name: Option<&'a CertificateName>,
    pub(crate) connection: &'a Arc<ClientConnection>,
    pub(crate) account: &'a Account,
    /// The send backlog of the HTTP/2 connection that carries the response, if there is such a connection.
    pub(crate) backlog: Option<&'a SendBacklog>,
    /// Set if the call must end when its access is withdrawn.
    pub(crate) access: Option<&'a Arc<CallAccess>>,
    /// Whether the call may change the cluster's state.
    pub(crate) may_write: bool,
}

impl<'a> Caller<'a> {
    pub(crate) fn of(
        head: &'a request::Parts,
        connection: &'a Arc<ClientConnection>,
        account: &'a Account,
    ) -> Self {
        let is_from_gateway = head.headers.contains_key(FROM_GATEWAY);
        let certificate_name = if is_from_gateway { None } else { head.extensions.get() };
        Caller { certificate_name, ..Caller::of_http1(&head.headers, connection, account) }
    }

    /// An HTTP/1.1 client, which can authenticate only with a token.
    pub(crate) fn of_http1(
        headers: &'a HeaderMap,
        connection: &'a Arc<ClientConnection>,
        account: &'a Account,
    ) -> Self {
        let (certificate_name, backlog, access, may_write) = Default::default();
        Caller { headers, certificate_name, connection, account, backlog, access, may_write }
    }

    pub(crate) fn writing(self, may_write: bool) -> Self {
        Caller { may_write, ..self }
    }

    pub(crate) fn with_access(self, access: Option<&'a Arc<CallAccess>>) -> Self {
        Caller { access, ..self }
    }

    pub(crate) fn on(self, backlog: &'a SendBacklog) -> Self {
        Caller { backlog: Some(backlog), ..self }
    }

    /// For a read that takes no room on the connection.
    pub(crate) fn without_backlog(self) -> Self {
        Caller { backlog: None, ..self }
    }

    /// For work of a stream that is counted separately from the stream's requests.
    pub(crate) fn with_account(self, account: &'a Account) -> Self {
        Caller { account, ..self }
    }

    pub(crate) fn address(&self) -> Address {
        self.connection.address
    }

    /// A client is its user, else the name in its certificate, else its IP address.
    pub(crate) fn client_id(&self, user: Option<Arc<str>>) -> ClientId {
        match (user, self.certificate_name) {
            (Some(name), _) => ClientId::User(name),
            (None, Some(CertificateName(name))) => ClientId::Certificate(name.clone()),
            (None, None) => ClientId::Address(self.address().map(|address| address.ip())),
        }
    }

    pub(crate) fn source(&self, user: Option<Arc<str>>) -> Source<'a> {
        let user_agent = self.headers.get(USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
        Source { client: self.client_id(user), user_agent }
    }

    /// For accounting: the source, with the user as whom the call was last authenticated.
    pub(crate) fn known_source(&self) -> Source<'a> {
        self.source(self.account.notes().user.clone())
    }

    pub(crate) fn token(&self) -> Option<&'a HeaderValue> {
        token(self.headers)
    }
}

pub fn token(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION))
}

/// An identified caller. Only `encoded` is appended to its requests for the state machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct Principal {
    /// An encoded `instar.kv.Asker`. Empty for an unauthenticated client.
    encoded: Bytes,
    /// The user's name and auth revision.
    user: Option<(Arc<str>, u64)>,
    /// The auth revision of the state that identified the user. A JWT names its own.
    state_revision: u64,
    /// The token that has identified the user.
    token: Option<Arc<Token>>,
    /// The user's tenant, or which other limits apply.
    pub(crate) kind: UserKind,
}

impl Principal {
    /// The host itself, which needs no permission.
    pub(crate) fn host() -> Principal {
        Principal { encoded: internal_identity().into(), ..Principal::default() }
    }

    fn of_user(identity: kv::Identity, record: &kv::AuthUser) -> Principal {
        let user = Some((identity.user.as_str().into(), identity.auth_revision));
        let principal = kv::Asker { identity: Some(identity), by_host: false };
        Principal {
            encoded: principal.encode_to_vec().into(),
            user,
            state_revision: record.auth_revision,
            token: None,
            kind: UserKind::Unknown,
        }
    }

    pub(crate) fn name(&self) -> Option<Arc<str>> {
        self.user().map(|(name, _)| name.clone())
    }

    /// The user's name and auth revision, if the client is authenticated.
    pub(crate) fn user(&self) -> Option<(&Arc<str>, u64)> {
        self.user.as_ref().map(|(name, auth_revision)| (name, *auth_revision))
    }

    pub(crate) fn token(&self) -> Option<&Token> {
        self.token.as_deref()
    }

    /// The user, if the client is authenticated.
    pub(crate) fn identity(&self) -> Option<kv::Identity> {
        self.user()
            .map(|(name, auth_revision)| kv::Identity { user: name.to_string(), auth_revision })
    }

    /// Appends this identity to a request.
    pub(crate) fn attach(&self, request: Bytes) -> Bytes {
        if self.encoded.is_empty() {
            request
        } else {
            // Protobuf fields may come in any order.
            [request, self.encoded.clone()].concat().into()
        }
    }
}

/// The state machine to query about users and permissions.
#[derive(Clone, Copy)]
enum Authority<'a> {
    Active,
    Standby(&'a Standby),
}

impl Authority<'_> {
    fn query_local<C: IdentityBackend>(
        self,
        service: &Service<C>,
        request: &[u8],
    ) -> Result<Bytes, RequestError> {
        match self {
            Authority::Active => service.backend.query_local(request),
            Authority::Standby(standby) => {
                standby.query_local(request).map_err(|error| match error {
                    QueryError::Rejected(rejection) => RequestError::Rejected(rejection),
                    QueryError::Failed(error) => RequestError::Unavailable(error.to_string()),
                })
            }
        }
    }
}

/// Identifies the caller and its tenant.
///
/// # Errors
/// The token is invalid or expired, or the caller's tenant has too many connections.
pub(crate) async fn principal<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<Principal, Status> {
    let mut principal = principal_by(service, Authority::Active, caller).await?;
    if let Some((name, _)) = principal.user() {
        let (backend, at) = (&*service.backend, principal.state_revision);
        principal.kind = service.clients.identify(backend, caller.connection, name, at)?;
    }
    Ok(principal)
}

/// Whether a new connection with this certificate may stay open. One that is leaked may never make a call.
pub(crate) fn admits_certificate<C: IdentityBackend>(
    service: &Service<C>,
    connection: &ClientConnection,
    CertificateName(name): &CertificateName,
) -> bool {
    // Any other failure recurs in the first call, which reports it.
    let Ok(kv::AuthUser { enabled: true, auth_revision, .. }) = user(service, "") else {
        return true;
    };
    let entered = service.clients.identify(&*service.backend, connection, name, auth_revision);
    !matches!(entered, Err(RequestError::TooManyRequests))
}

/// Identifies the caller and makes an attempt. Repeats both if the attempt is rejected, without any effect,
/// because users or roles have changed in between. A JWT stays outdated, since that is how it is revoked.
pub(crate) async fn until_current<C: IdentityBackend, T, F: Future<Output = Result<T, Status>>>(
    service: &Service<C>,
    caller: Caller<'_>,
    mut attempt: impl FnMut(Principal) -> F,
) -> Result<T, Status> {
    let auth_revision = |principal: &Principal| principal.user().map(|(_, revision)| revision);
    let mut current = principal(service, caller).await?;
    for _ in 1..limits::AUTH_ATTEMPTS {
        let used = auth_revision(&current);
        let error = match attempt(current).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        if error.code != Code::InvalidArgument as u32 || error.message != OLD_AUTH_REVISION {
            return Err(error);
        }
        // Boxed, because it is rare and would enlarge every put's future.
        current = match Box::pin(principal(service, caller)).await {
            Ok(again) if auth_revision(&again) > used => again,
            Ok(_) | Err(_) => return Err(error),
        };
    }
    attempt(current).await
}

async fn principal_by<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    caller: Caller<'_>,
) -> Result<Principal, Status> {
    let principal = match (caller.token(), caller.certificate_name) {
        // Boxed, to keep the future small for calls without a token.
        (Some(token), _) => Box::pin(by_token(service, by, caller, token)).await?,
        (None, Some(CertificateName(name))) => by_name(service, by, name)?,
        (None, None) => return Ok(Principal::default()),
    };
    caller.account.notes().user = principal.name();
    Ok(principal)
}

/// Notes the user of a call that failed before it was authenticated, if that needs no waiting.
pub(crate) fn note_user<C: IdentityBackend>(service: &Service<C>, caller: Caller<'_>) {
    if caller.account.notes().user.is_none() {
        caller.account.notes().user = local_user(service, caller);
    }
}

/// The caller's user, as far as this member knows it without waiting.
fn local_user<C: IdentityBackend>(service: &Service<C>, caller: Caller<'_>) -> Option<Arc<str>> {
    let principal = match (caller.token(), caller.certificate_name) {
        (Some(token), _) => verify_token(service, Authority::Active, token).ok().flatten(),
        (None, Some(CertificateName(name))) => by_name(service, Authority::Active, name).ok(),
        (None, None) => None,
    };
    principal?.name()
}

/// The client of a call that may not be authenticated yet, as far as it is known without waiting.
pub(crate) fn client_id<C: IdentityBackend>(service: &Service<C>, caller: Caller<'_>) -> ClientId {
    caller.client_id(local_user(service, caller))
}

async fn by_token<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    caller: Caller<'_>,
    token: &HeaderValue,
) -> Result<Principal, Status> {
    // Even a call that no longer needs its token renews it, for the client's other calls.
    let mut principal = verify_token(service, by, token)?;
    if principal.as_ref().is_none_or(|it| it.token().is_some_and(|token| !token.is_current))
        && let Some(access) = caller.access
        && let Some(name) = access.kept_user()
    {
        access.check(&*service.backend)?;
        return by_name(service, by, name);
    }
    // A sign-out changes no auth revision, so the state machine would not notice that this member lags.
    if caller.may_write && principal.iter().filter_map(Principal::token).any(|it| it.may_sign_out) {
        service.backend.read_index().await?;
        principal = verify_token(service, by, token)?;
    }
    // As in etcd, a token is valid on all members once issued. This member may not have applied its
    // user yet, so catch up and retry.
    if principal.is_none() && service.backend.read_index().await.is_ok() {
        principal = verify_token(service, by, token)?;
    }
    principal.ok_or_else(|| {
        // Debug level: expired tokens are routine, and any client could flood the log.
        logging::debug!("invalid auth token");
        Status::invalid_token()
    })
}

/// Verifies a token against this member's state. Returns `None` if it is invalid.
fn verify_token<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    token: &HeaderValue,
) -> Result<Option<Principal>, Status> {
    let token = token.to_str().unwrap_or_default();
    let claim = service.tokens.read(token.strip_prefix("Bearer ").unwrap_or(token));
    let user = user_by(service, by, claim.as_ref().map_or("", |claim| &claim.user))?;
    if !user.enabled {
        return Ok(Some(Principal::default()));
    }
    let Some(claim) = claim else { return Ok(None) };
    if service.backend.ended_tokens(&claim.user)?.iter().any(|ended| ended.id == claim.id[..]) {
        return Ok(None);
    }
    Ok(service.tokens.identify(&claim, &user, cluster(service)?).map(|identity| {
        let token = Token {
            id: claim.id,
            lifetime: claim.lifetime,
            may_sign_out: claim.may_sign_out,
            password_hash: user.password_hash.clone(),
            is_current: identity.auth_revision >= user.auth_revision,
        };
        Principal { token: Some(Arc::new(token)), ..Principal::of_user(identity, &user) }
    }))
}

fn by_name<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    name: &str,
) -> Result<Principal, Status> {
    let known = user_by(service, by, name)?;
    let identity = kv::Identity { user: name.to_owned(), auth_revision: known.auth_revision };
    Ok(if known.enabled { Principal::of_user(identity, &known) } else { Principal::default() })
}

/// The record to check a password against. While a state machine is on probation, the previous one
/// decides for its administrators, so that they can always log in to roll back.
pub(crate) async fn login_record<C: IdentityBackend>(
    service: &Service<C>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    let administrator = |previous: Standby| {
        let by = Authority::Standby(&previous);
        let known = user_by(service, by, name).ok().filter(|known| known.enabled)?;
        let identity = kv::Identity { user: name.to_owned(), auth_revision: known.auth_revision };
        check(service, by, &Principal::of_user(identity, &known), Right::Administer(true))
            .ok()
            .map(|()| known)
    };
    let previous = service.backend.previous_machine().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to look up a user in the previous state machine");
        None
    });
    previous.and_then(administrator).map_or_else(|| user(service, name), Ok)
}

/// The active state machine's record of a user, which also says whether authentication is enabled.
pub(crate) fn user<C: IdentityBackend>(
    service: &Service<C>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    user_by(service, Authority::Active, name)
}

fn user_by<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    users::record(|query| by.query_local(service, query), name, false)
}

/// The cluster's signing key and clock, for issuing and verifying tokens.
pub(crate) fn cluster<C: IdentityBackend>(service: &Service<C>) -> Result<Cluster, RequestError> {
    let key = if service.tokens.need_key() { service.backend.token_key()? } else { None };
    Ok(Cluster { key, clock: service.backend.clock(), term: service.backend.raft_term() })
}

/// Returns the caller if it has a permission. For calls that the host serves itself. A call that goes on
/// afterwards ends when it loses the permission, unless it has required another one since.
pub(crate) async fn require<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    right: Right,
) -> Result<Principal, Status> {
    let principal = permitted(service, caller, &right).await?;
    // Each renewal is checked.
    hold(
        service,
        caller,
        &principal,
        Some(right).filter(|it| !matches!(it, Right::RenewLease(_))),
    )?;
    Ok(principal)
}

/// Like [`require`], for one of many watchers on a stream. The stream keeps only the credential.
pub(crate) async fn require_for_watcher<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    right: &Right,
) -> Result<Principal, Status> {
    let principal = permitted(service, caller, right).await?;
    hold(service, caller, &principal, None)?;
    // The stream may have noticed a withdrawal since the check, before it had this watcher.
    match caller.access {
        Some(access) if !access.permits(&*service.backend, right)? => {
            Err(Status::permission_denied())
        }
        _ => Ok(principal),
    }
}

async fn permitted<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    right: &Right,
) -> Result<Principal, Status> {
    if !service.backend.is_authentication_on()? {
        return Ok(Principal::default());
    }
    let attempt = |principal| {
        let checked = check(service, Authority::Active, &principal, right.clone());
        ready(checked.map(|()| principal).map_err(Status::from))
    };
    // Boxed, to keep the futures of thousands of streams small.
    Box::pin(until_current(service, caller, attempt)).await
}

fn hold<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: &Principal,
    right: Option<Right>,
) -> Result<(), Status> {
    let Some(access) = caller.access else { return Ok(()) };
    let credential = || {
        // While authentication is off, a certificate names the user that it will identify later.
        let certified = caller.certificate_name.filter(|_| caller.token().is_none());
        let user = principal.name().or_else(|| certified.map(|name| name.0.clone()));
        Credential { user: user.unwrap_or_default(), token: principal.token.clone() }
    };
    Ok(access.hold(&*service.backend, credential, right)?)
}

fn check<C: IdentityBackend>(
    service: &Service<C>,
    by: Authority<'_>,
    principal: &Principal,
    right: Right,
) -> Result<(), RequestError> {
    users::check(|query| by.query_local(service, query), principal.identity(), right)
}

/// Rejects a caller that an inactive state machine would not allow to administer the cluster.
pub(crate) async fn require_root_by<C: IdentityBackend>(
    service: &Service<C>,
    machine: &Standby,
    caller: Caller<'_>,
) -> Result<(), Status> {
    let by = Authority::Standby(machine);
    Ok(check(service, by, &principal_by(service, by, caller).await?, Right::Administer(true))?)
}

/// [`require`] for the permission to administer the cluster.
pub(crate) async fn require_root<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<(), Status> {
    require(service, caller, Right::Administer(true)).await.map(drop)
}

/// [`require`] for any authenticated user.
pub(crate) async fn require_authenticated<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<Principal, Status> {
    require(service, caller, Right::BeKnown(true)).await
}

/// Checks the caller of a module's procedure, which the module's permissions then admit or not.
/// Rejects an unauthenticated client while authentication is on, so that it cannot fill the log. Rejects
/// every client in the environment of an earlier release.
pub(crate) fn check_module_caller<C: ProcedureBackend>(
    service: &Service<C>,
    principal: &Principal,
) -> Result<(), Status> {
    if service.backend.is_authentication_on()? && principal.user().is_none() {
        check(service, Authority::Active, principal, Right::BeKnown(true))?;
    }
    Ok(service.backend.check_environment()?)
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;
    use crate::grpc::wire::{EtcdRequest, etcd_request};

    #[test]
    fn identity_is_appended_to_the_request() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let request = etcd_request(EtcdRequest::Put, &put.encode_to_vec());
        assert_eq!(Principal::default().attach(request.clone()), request, "byte for byte");
        let identity = kv::Identity { user: "alice".to_owned(), auth_revision: 3 };
        for (principal, expected) in [
            (Principal::host(), kv::Asker { identity: None, by_host: true }),
            (
                Principal::of_user(identity.clone(), &kv::AuthUser::default()),
                kv::Asker { identity: Some(identity), by_host: false },
            ),
        ] {
            let attached = principal.attach(request.clone());
            assert_eq!(kv::Asker::decode(attached.clone()), Ok(expected));
            assert_eq!(kv::Request::decode(attached), kv::Request::decode(request.clone()));
        }
    }

    #[test]
    fn token_is_read_from_etcd_headers() {
        let header = |name, value| (name, HeaderValue::from_static(value));
        let both = HeaderMap::from_iter([header(AUTHORIZATION, "Bearer a"), header(TOKEN, "b")]);
        assert_eq!(token(&both), Some(&HeaderValue::from_static("b")));
        let one = HeaderMap::from_iter([header(AUTHORIZATION, "a")]);
        assert_eq!(token(&one), Some(&HeaderValue::from_static("a")));
        assert_eq!(token(&HeaderMap::new()), None);
    }
}
