//! Reads users, roles and tenants from this member's state machine, with internal requests that
//! bypass permission checks, and asks the state machine for a user's rights.

use bytes::Bytes;
use instar_apply::internal_request;
use instar_node::scheduler::UserKind;
use prost::Message;
use proto::authpb::Permission;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::v1::{ListTenantsRequest, ListTenantsResponse, Tenant};

use crate::backend::{IdentityBackend, RequestError};
use crate::grpc::status::Code;

/// Decodes a response. `None` if the query was rejected with the code `absent`.
pub(crate) fn decoded<M: Message + Default>(
    response: Result<Bytes, RequestError>,
    absent: Code,
) -> Result<Option<M>, RequestError> {
    match response {
        Ok(body) => M::decode(body).map(Some).map_err(|error| {
            RequestError::Internal(format!("the state machine's response is malformed: {error}"))
        }),
        Err(RequestError::Rejected(rejection)) if rejection.code == absent as u32 => Ok(None),
        Err(error) => Err(error),
    }
}

/// A user's record, which also says whether authentication is enabled.
pub(crate) fn record(
    query: impl FnOnce(&[u8]) -> Result<Bytes, RequestError>,
    name: &str,
    with_tenant: bool,
) -> Result<kv::AuthUser, RequestError> {
    let request = Kind::AuthUser(kv::AuthUserQuery { name: name.to_owned(), with_tenant });
    // The state machine may predate authentication.
    let record = decoded(query(&internal_request(request)), Code::Unimplemented)?;
    Ok(record.unwrap_or_else(|| kv::AuthUser { auth_revision: 1, ..kv::AuthUser::default() }))
}

pub(crate) fn auth_revision(backend: &impl IdentityBackend) -> Result<u64, RequestError> {
    Ok(record(|query| backend.query_local(query), "", false)?.auth_revision)
}

/// Asks whether a user, or a caller without one, has a right.
pub(crate) fn check(
    query: impl FnOnce(&[u8]) -> Result<Bytes, RequestError>,
    identity: Option<kv::Identity>,
    right: Right,
) -> Result<(), RequestError> {
    let kind = Some(Kind::AuthCheck(kv::AuthCheck { right: Some(right) }));
    let asker = kv::Asker { identity, by_host: false };
    query(&[kv::Request { kind }.encode_to_vec(), asker.encode_to_vec()].concat()).map(drop)
}

pub(crate) fn kind(
    backend: &impl IdentityBackend,
    name: &str,
) -> Result<UserKind<Tenant>, RequestError> {
    Ok(match record(|query| backend.query_local(query), name, true)?.tenant {
        Some(tenant) => UserKind::OfTenant(tenant),
        None if roles(backend, name)?.is_empty() => UserKind::Unknown,
        None => UserKind::Ordinary,
    })
}

/// None for a user that does not exist, which a certificate may name.
pub(crate) fn roles(
    backend: &impl IdentityBackend,
    name: &str,
) -> Result<Vec<String>, RequestError> {
    let auth_user_get = Some(pb::AuthUserGetRequest { name: name.to_owned() });
    let request = InternalRaftRequest { auth_user_get, ..Default::default() };
    Ok(get::<pb::AuthUserGetResponse>(backend, request)?.roles)
}

pub(crate) fn permissions(
    backend: &impl IdentityBackend,
    role: &str,
) -> Result<Vec<Permission>, RequestError> {
    let auth_role_get = Some(pb::AuthRoleGetRequest { role: role.to_owned() });
    let request = InternalRaftRequest { auth_role_get, ..Default::default() };
    Ok(get::<pb::AuthRoleGetResponse>(backend, request)?.perm)
}

fn get<M: Message + Default>(
    backend: &impl IdentityBackend,
    request: InternalRaftRequest,
) -> Result<M, RequestError> {
    let response = backend.query_local(&internal_request(Kind::Etcd(request)));
    Ok(decoded(response, Code::FailedPrecondition)?.unwrap_or_default())
}

pub(crate) fn tenants_request() -> Bytes {
    internal_request(Kind::ListTenants(ListTenantsRequest::default()))
}

/// All tenants, in the order of their prefixes.
pub(crate) fn tenants(backend: &impl IdentityBackend) -> Result<Vec<Tenant>, RequestError> {
    let listed = decoded(backend.query_local(&tenants_request()), Code::Unimplemented)?;
    Ok(listed.map(|it: ListTenantsResponse| it.tenants).unwrap_or_default())
}
