//! Who asks: found out from what a call shows, and told to the machine with each request that the call makes of it.
//!
//! ```text
//! token ─> Tokens: whose does it claim to be? ─> machine: what is known of that user? ─> Tokens: is it right?
//! ```
//!
//! - The machine decides who may do what. Here it is only found out who it is.
//! - A call that shows nothing costs a look at its headers, and nothing stands behind its requests.
//! - What the host asks on its own account is marked as such (`Asker::host`); a client's request never is.

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, request};
use instar_config::logging;
use prost::Message;
use proto::instar::kv;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;

use super::tokens::Cluster;
use crate::api::backend::{Backend, RequestError};
use crate::api::grpc::Service;
use crate::api::grpc::status::{Code, Status};
use crate::apply::{Standby, host_mark, internal_request};
use crate::runtime::QueryError;

const TOKEN: HeaderName = HeaderName::from_static("token");

/// The common name of a client's certificate, where that says who it is (`--client-cert-auth`). Whoever serves a connection
/// that has one puts it into the extensions of each of its requests; the gateway's own connection has none.
#[derive(Debug, Clone)]
pub(crate) struct CommonName(pub(crate) std::sync::Arc<str>);

/// What a call shows of its client.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) headers: &'a HeaderMap,
    common_name: Option<&'a CommonName>,
}

impl<'a> Caller<'a> {
    pub(crate) fn of(head: &'a request::Parts) -> Caller<'a> {
        Caller { headers: &head.headers, common_name: head.extensions.get() }
    }

    /// A client over HTTP/1.1, which has no other way than a token.
    pub(crate) fn of_http1(headers: &'a HeaderMap) -> Caller<'a> {
        Caller { headers, common_name: None }
    }

    fn token(&self) -> Option<&'a HeaderValue> {
        self.headers.get(TOKEN).or_else(|| self.headers.get(AUTHORIZATION))
    }
}

/// Who makes requests of the machine, as it is told behind each of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Asker {
    /// An `instar.kv.Asker`; empty for somebody who has shown nothing.
    encoded: Bytes,
}

impl Asker {
    /// The host itself, which needs nobody's permission.
    pub(crate) fn host() -> Asker {
        Asker { encoded: host_mark().into() }
    }

    fn user(identity: kv::Identity) -> Asker {
        let asker = kv::Asker { identity: Some(identity), by_host: false };
        Asker { encoded: asker.encode_to_vec().into() }
    }

    /// The request as this one makes it.
    pub(crate) fn ask(&self, request: Bytes) -> Bytes {
        match self.encoded.is_empty() {
            true => request,
            // Fields of a message may follow each other in any order.
            false => [request, self.encoded.clone()].concat().into(),
        }
    }
}

/// The machine that is asked about users and permissions.
#[derive(Clone, Copy)]
enum Authority<'a> {
    Active,
    Standby(&'a Standby),
}

impl Authority<'_> {
    fn ask<C: Backend>(self, service: &Service<C>, request: &[u8]) -> Result<Bytes, RequestError> {
        match self {
            Authority::Active => service.coordinator.ask(request),
            Authority::Standby(standby) => standby.ask(request).map_err(|error| match error {
                QueryError::Rejected(rejection) => RequestError::Rejected(rejection),
                QueryError::Failed(error) => RequestError::Unavailable(error.to_string()),
            }),
        }
    }
}

/// Finds out who makes a call.
///
/// # Errors
/// A token that nobody was given, or that is over.
pub(crate) async fn asker<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<Asker, Status> {
    asker_by(service, Authority::Active, caller).await
}

async fn asker_by<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    caller: Caller<'_>,
) -> Result<Asker, Status> {
    match (caller.token(), caller.common_name) {
        // In a box: a call without a token needs no room for it.
        (Some(token), _) => Box::pin(by_token(service, by, token)).await,
        (None, Some(CommonName(name))) => by_common_name(service, by, name),
        (None, None) => Ok(Asker::default()),
    }
}

async fn by_token<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    token: &HeaderValue,
) -> Result<Asker, Status> {
    let token = token.to_str().unwrap_or_default();
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    let mut asker = judge(service, by, token)?;
    // As in etcd, a token is good everywhere as soon as it is given out: this member may not know its user yet.
    if asker.is_none() && service.coordinator.read_index().await.is_ok() {
        asker = judge(service, by, token)?;
    }
    asker.ok_or_else(|| {
        // Of each client whose token is over, and whoever likes to can send them.
        logging::debug!("invalid auth token");
        Status::new(Code::Unauthenticated, "etcdserver: invalid auth token")
    })
}

/// Who shows a token, as of this member's state; none if it is not right.
fn judge<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    token: &str,
) -> Result<Option<Asker>, Status> {
    let claim = service.tokens.read(token);
    let user = user_by(service, by, claim.as_ref().map_or("", |claim| claim.user()))?;
    if !user.enabled {
        return Ok(Some(Asker::default()));
    }
    let cluster = cluster(service)?;
    let identity = claim.and_then(|claim| service.tokens.identify(claim, &user, cluster));
    Ok(identity.map(Asker::user))
}

fn by_common_name<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    name: &str,
) -> Result<Asker, Status> {
    let known = user_by(service, by, name)?;
    let identity = kv::Identity { user: name.to_owned(), auth_revision: known.auth_revision };
    Ok(if known.enabled { Asker::user(identity) } else { Asker::default() })
}

/// The record that a password is checked against. While a machine is on probation, the previous one has the last word on its
/// administrators, so that they can always log in to roll back.
pub(crate) async fn user_to_log_in<C: Backend>(
    service: &Service<C>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    let administrator = |previous: Standby| {
        let by = Authority::Standby(&previous);
        let known = user_by(service, by, name).ok().filter(|known| known.enabled)?;
        let identity = kv::Identity { user: name.to_owned(), auth_revision: known.auth_revision };
        check(service, by, &Asker::user(identity), Right::Administer(true)).ok().map(|()| known)
    };
    let previous = service.coordinator.previous_machine().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "the previous machine cannot be asked about a user");
        None
    });
    previous.and_then(administrator).map_or_else(|| user(service, name), Ok)
}

/// What the active machine knows of a user, and whether authentication is on at all.
pub(crate) fn user<C: Backend>(
    service: &Service<C>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    user_by(service, Authority::Active, name)
}

fn user_by<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    name: &str,
) -> Result<kv::AuthUser, RequestError> {
    let question = internal_request(Kind::AuthUser(kv::AuthUserQuery { name: name.to_owned() }));
    match by.ask(service, &question) {
        Ok(body) => kv::AuthUser::decode(body).map_err(|error| {
            let message = format!("the machine says of a user what cannot be read: {error}");
            RequestError::Unavailable(message)
        }),
        // A machine from before there was authentication.
        Err(RequestError::Rejected(rejection)) if rejection.code == Code::Unimplemented as u32 => {
            Ok(kv::AuthUser { auth_revision: 1, ..kv::AuthUser::default() })
        }
        Err(error) => Err(error),
    }
}

/// What tokens are judged by, beside their users.
pub(crate) fn cluster<C: Backend>(service: &Service<C>) -> Result<Cluster, RequestError> {
    let key = match service.tokens.need_key() {
        true => service.coordinator.token_key()?,
        false => None,
    };
    Ok(Cluster { key, time_ms: service.coordinator.time_ms() })
}

/// Refuses a call that the host serves itself, unless its client may have that done.
pub(crate) async fn require<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    right: Right,
) -> Result<(), Status> {
    match service.coordinator.is_authentication_on()? {
        // In a box: thousands of streams need no room for it.
        true => Box::pin(ask_machine(service, caller, right)).await,
        false => Ok(()),
    }
}

async fn ask_machine<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    right: Right,
) -> Result<(), Status> {
    Ok(check(service, Authority::Active, &asker(service, caller).await?, right)?)
}

fn check<C: Backend>(
    service: &Service<C>,
    by: Authority<'_>,
    asker: &Asker,
    right: Right,
) -> Result<(), RequestError> {
    let check = kv::AuthCheck { right: Some(right) };
    let question = kv::Request { kind: Some(Kind::AuthCheck(check)) }.encode_to_vec();
    by.ask(service, &asker.ask(question.into())).map(drop)
}

/// Refuses a caller whom a machine that is not active would not let administer the cluster.
pub(crate) async fn require_root_by<C: Backend>(
    service: &Service<C>,
    machine: &Standby,
    caller: Caller<'_>,
) -> Result<(), Status> {
    let by = Authority::Standby(machine);
    Ok(check(service, by, &asker_by(service, by, caller).await?, Right::Administer(true))?)
}

/// As [`require`], for the right to administer the cluster.
pub(crate) async fn require_root<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<(), Status> {
    require(service, caller, Right::Administer(true)).await
}

/// The same for anybody who has shown who it is.
pub(crate) async fn require_known<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<(), Status> {
    require(service, caller, Right::BeKnown(true)).await
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;

    use super::*;
    use crate::api::grpc::wire::{EtcdRequest, etcd_request};

    #[test]
    fn who_asks_stands_behind_the_request() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let request = etcd_request(EtcdRequest::Put, &put.encode_to_vec());
        assert_eq!(Asker::default().ask(request.clone()), request, "byte for byte");
        let identity = kv::Identity { user: "alice".to_owned(), auth_revision: 3 };
        for (asker, expected) in [
            (Asker::host(), kv::Asker { identity: None, by_host: true }),
            (Asker::user(identity.clone()), kv::Asker { identity: Some(identity), by_host: false }),
        ] {
            let asked = asker.ask(request.clone());
            assert_eq!(kv::Asker::decode(asked.clone()), Ok(expected));
            assert_eq!(kv::Request::decode(asked), kv::Request::decode(request.clone()));
        }
    }

    #[test]
    fn a_token_comes_in_etcds_headers() {
        let header = |name, value| (name, HeaderValue::from_static(value));
        let both = HeaderMap::from_iter([header(AUTHORIZATION, "Bearer a"), header(TOKEN, "b")]);
        assert_eq!(Caller::of_http1(&both).token(), Some(&HeaderValue::from_static("b")));
        let one = HeaderMap::from_iter([header(AUTHORIZATION, "a")]);
        assert_eq!(Caller::of_http1(&one).token(), Some(&HeaderValue::from_static("a")));
        assert_eq!(Caller::of_http1(&HeaderMap::new()).token(), None);
    }
}
