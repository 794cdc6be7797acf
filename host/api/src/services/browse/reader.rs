//! Reads the keys under a prefix that a caller may read, at one revision.
//!
//! Every query carries the caller's identity, so the state machine authorises it like any Range. The caller's roles
//! only decide which queries are sent, so a bug here causes a rejected query and cannot leak keys.

use bytes::Bytes;
use prost::Message;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use proto::instar::kv::request::Kind;
use proto::instar::kv::{RangeStreamStep, Request};
use proto::mvccpb::KeyValue;

use super::span::{self, Span, after_key};
use crate::backend::{Query, RequestError};
use crate::grpc::status::Code;
use crate::identity::Principal;
use crate::limits;

/// What a call asks to read.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) principal: Principal,
    pub(super) prefix: Bytes,
    /// 0 means the latest.
    pub(super) revision: i64,
    /// The most keys that one query may return.
    pub(super) page_keys: usize,
}

/// What a call may read. It holds no storage view, so it can outlive one.
#[derive(Debug)]
pub(super) struct Scope {
    principal: Principal,
    page_keys: usize,
    /// The key ranges within the prefix that the caller may read, sorted and disjoint.
    readable: Vec<Span>,
    pub(super) revision: i64,
    /// The number of readable keys under the prefix.
    pub(super) keys: u64,
}

impl Scope {
    /// # Errors
    /// Those of a Range of the prefix, except that a known user is not denied permission.
    pub(super) fn open(query: &mut Query<'_>, target: Target) -> Result<Scope, RequestError> {
        let Target { principal, prefix, revision, page_keys } = target;
        let whole = Span::of_prefix(&prefix);
        let pinned = |latest| if revision > 0 { revision } else { latest };
        let denied = match count(query, &principal, &whole, revision) {
            Ok((keys, latest)) => {
                let readable = vec![whole];
                let revision = pinned(latest);
                return Ok(Scope { principal, page_keys, readable, revision, keys });
            }
            Err(error) if has_code(&error, Code::PermissionDenied) => error,
            Err(error) => return Err(error),
        };
        let (granted, latest) = match granted(query, &principal) {
            // A certificate can name a user that does not exist.
            Err(RequestError::Rejected(_)) => return Err(denied),
            result => result?,
        };
        let readable = span::union(granted.iter().map(|it| it.intersection(&whole)).collect());
        let scope = Scope { principal, page_keys, readable, revision: pinned(latest), keys: 0 };
        let keys = Reader::new(query, &scope).count(&whole)?;
        Ok(Scope { keys, ..scope })
    }

    /// The readable parts of a span, in order.
    fn parts<'s>(&'s self, span: &'s Span) -> impl Iterator<Item = Span> + 's {
        let first = self.readable.partition_point(|it| it.is_before(&span.start));
        let parts = self.readable[first..].iter().map(|it| it.intersection(span));
        parts.take_while(|part| !part.is_empty())
    }
}

pub(super) fn has_code(error: &RequestError, code: Code) -> bool {
    matches!(error, RequestError::Rejected(rejection) if rejection.code == code as u32)
}

/// Runs a query as the caller. Returns the response and the revision in its header.
fn ask<M: Message + Default>(
    query: &mut Query<'_>,
    principal: &Principal,
    kind: Kind,
) -> Result<(M, i64), RequestError> {
    let request = Request { kind: Some(kind) }.encode_to_vec();
    let response = query(&principal.attach(request.into()))?;
    let message = M::decode(response.body).map_err(|error| {
        RequestError::Internal(format!("the state machine's response is malformed: {error}"))
    })?;
    Ok((message, response.revision.cast_signed()))
}

/// Returns the number of keys in a span, and the latest revision.
fn count(
    query: &mut Query<'_>,
    principal: &Principal,
    span: &Span,
    revision: i64,
) -> Result<(u64, i64), RequestError> {
    let range = Some(pb::RangeRequest { count_only: true, ..span.range(revision) });
    let kind = Kind::Etcd(pb::InternalRaftRequest { range, ..Default::default() });
    let (response, latest) = ask::<pb::RangeResponse>(query, principal, kind)?;
    Ok((response.count.max(0).cast_unsigned(), latest))
}

/// Returns the spans that the caller's roles may read, and the latest revision.
fn granted(query: &mut Query<'_>, principal: &Principal) -> Result<(Vec<Span>, i64), RequestError> {
    let name = principal.identity().unwrap_or_default().user;
    let auth_user_get = Some(pb::AuthUserGetRequest { name });
    let kind = Kind::Etcd(pb::InternalRaftRequest { auth_user_get, ..Default::default() });
    let (user, latest) = ask::<pb::AuthUserGetResponse>(query, principal, kind)?;
    let mut spans = Vec::new();
    for role in user.roles {
        let auth_role_get = Some(pb::AuthRoleGetRequest { role });
        let kind = Kind::Etcd(pb::InternalRaftRequest { auth_role_get, ..Default::default() });
        let role = match ask::<pb::AuthRoleGetResponse>(query, principal, kind) {
            // The role does not exist. The state machine skips it too.
            Err(error) if has_code(&error, Code::FailedPrecondition) => continue,
            result => result?.0,
        };
        let reads = |kind: i32| matches!(Type::try_from(kind), Ok(Type::Read | Type::Readwrite));
        let permissions = role.perm.into_iter().filter(|it| reads(it.perm_type));
        spans.extend(permissions.filter_map(|it| Span::of_permission(it.key, it.range_end)));
    }
    Ok((spans, latest))
}

/// What a query returns of each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    KeysOnly,
    WithValues,
}

/// An amount of reading. A query that returns no key counts as one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

/// The length of a key and its value.
pub(super) fn size(row: &KeyValue) -> u64 {
    (row.key.len() + row.value.len()) as u64
}

/// Reads a scope on one storage view. Keys outside the scope do not exist for it.
pub(super) struct Reader<'r, 'q> {
    query: &'r mut Query<'q>,
    scope: &'r Scope,
    pub(super) spent: Cost,
}

impl<'r, 'q> Reader<'r, 'q> {
    pub(super) fn new(query: &'r mut Query<'q>, scope: &'r Scope) -> Self {
        Reader { query, scope, spent: Cost::default() }
    }

    pub(super) fn count(&mut self, span: &Span) -> Result<u64, RequestError> {
        let scope = self.scope;
        let mut keys = 0_u64;
        for part in scope.parts(span) {
            self.spent.keys += 1;
            let (found, _) = count(self.query, &scope.principal, &part, scope.revision)?;
            keys = keys.saturating_add(found);
        }
        Ok(keys)
    }

    pub(super) fn first(
        &mut self,
        span: &Span,
        rows: Rows,
    ) -> Result<Option<KeyValue>, RequestError> {
        Ok(self.page(span, 1, rows)?.into_iter().next())
    }

    /// Returns up to `limit` keys from the start of a span. Empty only if the span has none.
    ///
    /// The query is a step of a RangeStream, because a Range with a limit also counts all
    /// remaining keys, which at an old revision can mean visiting them.
    fn page(
        &mut self,
        span: &Span,
        limit: usize,
        rows: Rows,
    ) -> Result<Vec<KeyValue>, RequestError> {
        let scope = self.scope;
        let keys_only = rows == Rows::KeysOnly;
        for part in scope.parts(span) {
            let step = Kind::RangeStreamStep(RangeStreamStep {
                range: Some(pb::RangeRequest { keys_only, ..part.range(scope.revision) }),
                pinned_revision: scope.revision,
                chunk_limit: limit as i64,
                ..RangeStreamStep::default()
            });
            let page = ask::<pb::RangeResponse>(self.query, &scope.principal, step)?.0.kvs;
            self.spent.keys += page.len().max(1) as u64;
            self.spent.bytes += page.iter().map(size).sum::<u64>();
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }
}

/// A position in a span that is read in pages. Their length follows the size of the rows.
#[derive(Debug)]
pub(super) struct Cursor {
    pub(super) rest: Span,
    page_keys: usize,
}

impl Cursor {
    pub(super) fn new(rest: Span) -> Cursor {
        Cursor { rest, page_keys: 1 }
    }

    /// Reads the keys at the cursor, without moving it. Empty at the end.
    pub(super) fn page(
        &mut self,
        reader: &mut Reader<'_, '_>,
        rows: Rows,
    ) -> Result<Vec<KeyValue>, RequestError> {
        let page = reader.page(&self.rest, self.page_keys, rows)?;
        let bytes = page.iter().map(size).sum::<u64>().max(1);
        let fitting = (page.len() as u64 * limits::BROWSE_PAGE_BYTES / bytes) as usize;
        self.page_keys = fitting.min(2 * self.page_keys).min(reader.scope.page_keys).max(1);
        Ok(page)
    }

    pub(super) fn move_past(&mut self, key: &[u8]) {
        self.rest.start = after_key(key);
    }
}
