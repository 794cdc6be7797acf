//! Puts and gets under a module's *mount*: a key prefix under which a put calls one of the module's procedures.
//!
//! Whether a put is a call is decided when its entry is applied, so it is never stored as a key,
//! even if it arrives at a lagging member that does not know the mount yet. The API recognises a
//! call only so that it can repeat one that must wait (`waiting`). A get of one key is a query:
//!
//! ```text
//! MOUNT PROCEDURE [?arg=ARGUMENT]              the first page
//! MOUNT PROCEDURE ?page=TOKEN [&arg=ARGUMENT]  the key that a page returns if there are more
//! ```

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use instar_apply::{Fields, LiveQuery, Mount, Target, Via, call_result};
use instar_node::scheduler::WriteCost;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::kv::KeyRange;
use proto::instar::kv::auth_check::Right;
use proto::instar::v1::{CallModuleRequest, QueryModuleRequest};

use super::request::Request;
use super::waiting::{Call, Ended, Needs};
use super::{procedure, quota};
use crate::admission;
use crate::backend::{ProcedureBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{EtcdRequest, Frame};
use crate::identity::{self, Caller};

/// `key` of a PutRequest or RangeRequest, and `range_end` of the latter.
const KEY: u32 = 1;
const RANGE_END: u32 = 2;

/// The mount that the key of a PutRequest lies under.
pub(super) fn of_put<C: ProcedureBackend>(service: &Service<C>, message: &[u8]) -> Option<Mount> {
    let (_, key) = Fields(message).find(|(number, _)| *number == KEY)?;
    service.backend.mount_of(key)
}

/// The same for a RangeRequest. A range sees no keys under a mount, and runs no query.
pub(super) fn of_get<C: ProcedureBackend>(service: &Service<C>, message: &[u8]) -> Option<Mount> {
    let is_end = |(number, end): (u32, &[u8])| number == RANGE_END && !end.is_empty();
    let mount = of_put(service, message)?;
    if Fields(message).any(is_end) { None } else { Some(mount) }
}

fn invalid(message: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("instar: {message}"))
}

/// The part of a key after its mount.
fn path<'a>(key: &'a [u8], mount: &Mount) -> Result<&'a [u8], Status> {
    key.strip_prefix(mount.prefix.as_bytes()).ok_or_else(|| invalid("the request has two keys"))
}

/// Serves a call.
///
/// Like a call through the Module service, it may free space, so the quota does not reject it.
pub(super) async fn put<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    mount: Mount,
    message: &Bytes,
) -> Result<Frame, Status> {
    let entry = || Request::new(service, caller, EtcdRequest::Put, message);
    entry().admit()?;
    let put: pb::PutRequest = decode(message)?;
    let name = path(&put.key, &mount)?;
    Target::parse(name).map_err(RequestError::Rejected)?;
    // The call may wait for long, and must not hold room meanwhile.
    drop(quota::check_procedure(service, &put.value).await?);
    let procedure = String::from_utf8_lossy(name).into_owned();
    let request = CallModuleRequest { name: mount.module.clone(), procedure, argument: put.value };
    // Without its mount, a call that has waited would be stored as a key.
    let propose = || {
        let is_mounted = service.backend.mount_of(&put.key).as_ref() == Some(&mount);
        let proposal = if is_mounted { Some(entry().propose(WriteCost::Call)) } else { None };
        async {
            let unmounted = "instar: the module was unmounted while the call waited";
            proposal.ok_or_else(|| Status::new(Code::FailedPrecondition, unmounted))?.await
        }
    };
    let needs = if put.prev_kv { Needs::ReadAndWriteKey } else { Needs::WriteKey };
    let call = Call { service, caller, request: &request, needs, propose };
    Ok(match call.run().await? {
        Ended::Applied(frame) => frame,
        Ended::TimedOut(result) => {
            let prev_kv = put.prev_kv.then(|| call_result(put.key.clone(), result));
            let response = pb::PutResponse { header: None, prev_kv };
            service.response(service.backend.revision(), &response)
        }
    })
}

/// Serves one page of a query. For a linearizable get, the caller has already awaited `read_index`.
pub(super) async fn get<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    mount: Mount,
    message: &Bytes,
) -> Result<Frame, Status> {
    let range: pb::RangeRequest = decode(message)?;
    // Even a malformed argument stays out of the logs.
    let key = range.key.slice_ref(without_options(&range.key, &mount));
    let logged = pb::RangeRequest { key, ..Default::default() };
    caller.account.notes().request = logged.encode_to_vec().into();
    let query = parse_query(path(&range.key, &mount)?)?;
    let named = range.key.slice(..mount.prefix.len() + query.procedure.len());
    let right = Right::Read(KeyRange { key: named.clone(), range_end: Bytes::new() });
    identity::require(service, caller, right).await?;
    let room = admission::reserve_room(caller).await;
    let argument = query.argument.clone();
    let name = mount.module;
    let revision = range.revision.max(0);
    let query = QueryModuleRequest { name, revision, serializable: true, ..query };
    let page = procedure::query(service, caller, query, Via::Mount).await?;
    let more = !page.next_page_token.is_empty() && !range.count_only;
    let key = if more {
        let token = URL_SAFE_NO_PAD.encode(page.next_page_token);
        [&named[..], b"?page=", token.as_bytes(), b"&arg=", &argument].concat().into()
    } else {
        range.key
    };
    let value = if range.keys_only { Bytes::new() } else { page.result };
    let kvs = if range.count_only { Vec::new() } else { vec![call_result(key, value)] };
    let body = pb::RangeResponse { header: None, kvs, more, count: 1 }.encode_to_vec().into();
    // A client may watch from the header's revision on, so that must not be newer than the result.
    let latest = if revision > 0 { service.backend.revision() } else { page.revision as u64 };
    Ok(room.fill(Frame::response(&service.header(latest), &body)))
}

/// Parses the key of a watch under a mount.
pub(super) fn live_query(
    key: &[u8],
    mount: Mount,
    user: Option<Arc<str>>,
) -> Result<LiveQuery, Status> {
    let QueryModuleRequest { procedure, argument, page_token, .. } =
        parse_query(path(key, &mount)?)?;
    Target::parse(procedure.as_bytes()).map_err(RequestError::Rejected)?;
    if !page_token.is_empty() {
        return Err(invalid("a watch cannot name a page: read the pages of a query with get"));
    }
    // A copy, because the watcher must not keep the buffer of its request.
    Ok(LiveQuery { mount, key: Bytes::copy_from_slice(key), procedure, argument, user })
}

/// A key under a mount without its page token and argument.
pub(super) fn without_options<'k>(key: &'k [u8], mount: &Mount) -> &'k [u8] {
    let path = key.get(mount.prefix.len()..).unwrap_or_default();
    &key[..key.len() - path.len() + split(path, b'?').0.len()]
}

/// Splits at the first `separator`. The second part is empty if there is none.
fn split(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut parts = text.splitn(2, |byte| *byte == separator);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// The argument is last and is not escaped, so that people can type it.
fn parse_query(path: &[u8]) -> Result<QueryModuleRequest, Status> {
    let (procedure, options) = split(path, b'?');
    let procedure = str::from_utf8(procedure).map_err(|_| invalid("a query's name is UTF-8"))?;
    let (token, options) = match options.strip_prefix(b"page=") {
        Some(rest) => split(rest, b'&'),
        None => (&[][..], options),
    };
    let page_token = URL_SAFE_NO_PAD
        .decode(token)
        .map_err(|_| invalid("the page token is not one that a query returned"))?;
    let argument = if options.is_empty() { Some(options) } else { options.strip_prefix(b"arg=") };
    let argument = argument.ok_or_else(|| invalid("write a query as PROCEDURE?arg=ARGUMENT"))?;
    Ok(QueryModuleRequest {
        procedure: procedure.to_owned(),
        argument: Bytes::copy_from_slice(argument),
        page_token: page_token.into(),
        ..QueryModuleRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_is_the_rest_of_the_key() {
        let parts = |path: &str| {
            let query = parse_query(path.as_bytes()).map_err(|status| status.code)?;
            Ok::<_, u32>((query.procedure, query.argument, query.page_token))
        };
        let expected = |argument: &'static str, token: &'static [u8]| {
            Ok(("find/a".to_owned(), Bytes::from(argument), Bytes::from(token)))
        };
        assert_eq!(parts("find/a"), expected("", b""));
        assert_eq!(parts("find/a?arg=a && b ? &page=1"), expected("a && b ? &page=1", b""));
        assert_eq!(parts("find/a?page=_wA&arg={}"), expected("{}", b"\xff\0"));
        for path in ["find?{}", "find?id=1", "find?page=!"] {
            assert_eq!(parts(path), Err(Code::InvalidArgument as u32), "{path}");
        }
    }
}
