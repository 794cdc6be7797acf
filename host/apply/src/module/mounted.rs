//! Applies a put or a transaction in which puts under a mount stand for calls.
//!
//! ```text
//! permissions -> compares -> the calls on the taken branches -> admit -> one transaction
//! ```
//!
//! That transaction is the client's, with an empty nested one in place of each call, followed by the
//! calls' writes. All keys are therefore written in one revision. A call reads the state before the
//! request and the writes of earlier calls.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{LocalFailure, Written};
use prost::Message;
use prost::encoding::bytes::encode as encode_field;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;

use super::entry::{EntryContext, Stop};
use super::hooks::apply_request;
use super::kv_access::{self, Effects, KeyWrites};
use super::leases::{self, Writer};
use super::mounts::{Mount, Mounts};
use super::procedures::{self, Invocation};
use super::reader::{BeforePage, ReadMode};
use super::target::{ID_MARK, Target};
use super::wait::Wait;
use super::{admit, alarms};
use crate::command::{FAILED_PRECONDITION, INTERNAL, INVALID_ARGUMENT, reject};
use crate::fields::Fields;
use crate::limits::MODULE_CALLS_PER_TXN;

/// `succeeded` and `responses` of a TxnResponse, and `response_txn` of a ResponseOp.
const SUCCEEDED: u32 = 2;
const RESPONSES: u32 = 3;
const NESTED: u32 = 4;

/// Applies the request, and returns the body of its response.
pub(super) fn apply(entry: &mut EntryContext<'_, '_>, request: &Bytes) -> Result<Bytes, Stop> {
    let modules = entry.modules;
    let mounts = modules.mounts();
    let asker = kv_access::asker(request);
    let (txn, is_put) = as_txn(request).ok_or(LocalFailure::Broken)?;
    let checked = rewritten(&txn, &|op| with_same_permissions(op, mounts));
    admit::check_permission(entry, &kv_access::txn_of(checked, &asker))?;

    let branches = taken_branches(entry, &txn)?;
    let mut calls = Vec::new();
    collect_calls(&txn, &branches, mounts, &mut calls);
    if calls.len() > MODULE_CALLS_PER_TXN {
        let message = format!("a transaction can make at most {MODULE_CALLS_PER_TXN} calls");
        return Err(reject(INVALID_ARGUMENT, message).into());
    }
    let mut rest = rewritten(&txn, &|op| match as_call(op, mounts) {
        Some(_) => placeholder(),
        None => op.clone(),
    });
    entry.has_several_calls = calls.len() > 1;
    let mut made = make_calls(entry, &calls, asker.identity.as_ref(), is_put)?;
    made.parts.push((None, from_host(rest.clone())));
    admit::parts(entry, &made.parts)?;

    let taken = if branches.succeeded { &mut rest.success } else { &mut rest.failure };
    taken.extend(kv_access::operations_for(&made.keys));
    let attached = leases::attach(entry, &made.keys, Writer::CallOrTimer)?;
    let whole = kv_access::with_fields(from_host(rest), &attached);
    // Only `react` is left.
    let body = apply_request(entry, &whole, &Effects::Nothing, None)?;
    let revision = entry.revision() as i64;
    for (module, lease) in made.revoked {
        procedures::apply_own(entry, module, &kv_access::lease_revoke(lease))?;
    }

    let header = (!is_put).then(|| pb::ResponseHeader { revision, ..Default::default() });
    let mut responses = calls.iter().zip(made.results).map(|((_, put), result)| {
        let prev_kv = put.prev_kv.then(|| call_result(put.key.clone(), result));
        pb::PutResponse { header, prev_kv }
    });
    Ok(Bytes::from(if is_put {
        responses.next().unwrap_or_default().encode_to_vec()
    } else {
        with_responses(&body, &txn, mounts, &mut responses)
    }))
}

/// A result as clients receive it. No such key is stored, so it has no revisions.
pub fn call_result(key: Bytes, value: Bytes) -> proto::mvccpb::KeyValue {
    proto::mvccpb::KeyValue { key, value, ..Default::default() }
}

/// The request as a transaction, and whether it is a single put.
fn as_txn(request: &Bytes) -> Option<(pb::TxnRequest, bool)> {
    let kv::request::Kind::Etcd(etcd) = kv::Request::decode(request.clone()).ok()?.kind? else {
        return None;
    };
    let Some(put) = etcd.put else { return Some((etcd.txn?, false)) };
    let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }];
    Some((pb::TxnRequest { success, ..Default::default() }, true))
}

fn from_host(txn: pb::TxnRequest) -> Bytes {
    kv_access::etcd(InternalRaftRequest { txn: Some(txn), ..Default::default() })
}

type Call<'a> = (&'a Mount, &'a pb::PutRequest);

fn as_call<'a>(op: &'a Op, mounts: &'a Mounts) -> Option<Call<'a>> {
    let Op::RequestPut(put) = op else { return None };
    Some((mounts.find(&put.key)?, put))
}

/// An operation that does nothing and has a response.
fn placeholder() -> Op {
    Op::RequestTxn(pb::TxnRequest::default())
}

/// Replaces the operations of all branches, except nested transactions.
fn rewritten(txn: &pb::TxnRequest, replace: &dyn Fn(&Op) -> Op) -> pb::TxnRequest {
    let one = |op: &Op| match op {
        Op::RequestTxn(nested) => Op::RequestTxn(rewritten(nested, replace)),
        other => replace(other),
    };
    let [success, failure] = [true, false].map(|succeeded| {
        branch(txn, succeeded).map(|op| pb::RequestOp { request: Some(one(op)) }).collect()
    });
    pb::TxnRequest { compare: txn.compare.clone(), success, failure }
}

/// The operations of a branch, which each have one response.
fn branch(txn: &pb::TxnRequest, succeeded: bool) -> impl Iterator<Item = &Op> {
    let ops = if succeeded { &txn.success } else { &txn.failure };
    ops.iter().filter_map(|op| op.request.as_ref())
}

/// Replaces a call with an operation for the permission check. A call needs the permission to put
/// its key, without the request ID. A delete needs the same permission but is allowed under
/// NOSPACE, as a call that frees space must be.
fn with_same_permissions(op: &Op, mounts: &Mounts) -> Op {
    let Some((mount, put)) = as_call(op, mounts) else { return op.clone() };
    let mut marks = put.key[mount.prefix.len()..].windows(ID_MARK.len());
    let end = marks.position(|it| it == ID_MARK.as_bytes());
    let key = put.key.slice(..end.map_or(put.key.len(), |end| mount.prefix.len() + end));
    Op::RequestDeleteRange(pb::DeleteRangeRequest {
        key,
        prev_kv: put.prev_kv,
        ..Default::default()
    })
}

/// Evaluates the compares. The response has the shape of the real one.
fn taken_branches(
    entry: &mut EntryContext<'_, '_>,
    txn: &pb::TxnRequest,
) -> Result<pb::TxnResponse, Stop> {
    let before = entry.draft.checkpoint()?;
    let body = entry.run_machine(from_host(rewritten(txn, &|_| placeholder())))?;
    entry.draft.roll_back(before)?;
    let malformed = |_| reject(INTERNAL, "the state machine's response is malformed").into();
    pb::TxnResponse::decode(body).map_err(malformed)
}

/// Appends the calls on the taken branches, in order.
fn collect_calls<'a>(
    txn: &'a pb::TxnRequest,
    taken: &pb::TxnResponse,
    mounts: &'a Mounts,
    calls: &mut Vec<Call<'a>>,
) {
    for (op, response) in branch(txn, taken.succeeded).zip(&taken.responses) {
        match (op, &response.response) {
            (Op::RequestTxn(nested), Some(Response::ResponseTxn(taken))) => {
                collect_calls(nested, taken, mounts, calls);
            }
            _ => calls.extend(as_call(op, mounts)),
        }
    }
}

/// The calls' results, and what they have left to apply.
#[derive(Default)]
struct Made<'a> {
    results: Vec<Bytes>,
    keys: Arc<KeyWrites>,
    /// For `admit`: each call's module, and its keys as a request.
    parts: Vec<(Option<&'a str>, Bytes)>,
    /// Each lease with the module that revokes it.
    revoked: Vec<(&'a str, i64)>,
}

/// Runs the calls, and stores their rows, timers and new leases.
fn make_calls<'c>(
    entry: &mut EntryContext<'_, '_>,
    calls: &[Call<'c>],
    identity: Option<&kv::Identity>,
    is_put: bool,
) -> Result<Made<'c>, Stop> {
    let mut made = Made::default();
    for &(mount, put) in calls {
        if put.lease != 0 || put.ignore_lease || put.ignore_value {
            let message = "a put under a mount calls a module and stores no key, so it cannot have \
                           a lease or keep a value";
            return Err(reject(INVALID_ARGUMENT, message).into());
        }
        let module = procedures::enabled(entry, &mount.module)?;
        let target = Target::parse(&put.key[mount.prefix.len()..])?;
        let mode = if made.keys.is_empty() {
            ReadMode::Before(None)
        } else {
            ReadMode::Page(BeforePage::with_writes(made.keys.clone(), entry.revision()))
        };
        let procedure = if !is_put && entry.rules().has_transaction_procedures {
            module.procedure_in_transaction(target.procedure, entry.draft.context.view())?
        } else {
            target.procedure.to_owned()
        };
        let invocation =
            Invocation { target, procedure: &procedure, argument: &put.value, identity };
        let ran = procedures::run(entry, module, invocation, mode);
        let (result, mut written) = match ran {
            Err(Stop::Rejected(rejection)) if !is_put => {
                let wait = Wait::parse(rejection.code, &rejection.message).ok_or(rejection)?;
                (without_waiting(wait)?, Written::default())
            }
            ran => ran?,
        };
        alarms::check(entry, module, &written, 0)?;
        let tenant = alarms::check_tenant(entry, module, &written, identity)?;
        procedures::grant_leases(entry, &written)?;
        leases::check_revoked(entry, &written.revoked)?;
        made.parts.push((Some(&mount.module), kv_access::txn(&written)));
        Arc::make_mut(&mut made.keys).append(&mut written.keys);
        made.revoked.extend(written.revoked.drain(..).map(|lease| (mount.module.as_str(), lease)));
        made.results.push(result);
        entry.store_for(module, written, tenant.as_ref())?;
    }
    Ok(made)
}

/// A transaction does not wait, so its call ends as it would after its timeout.
fn without_waiting(wait: Wait) -> Result<Bytes, Stop> {
    let message = "the procedure has to wait, which it cannot in a transaction: call it with a put";
    if wait.timeout.is_none() {
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    Ok(wait.result)
}

/// Inserts the calls' responses into the body of a TxnResponse, and drops those of their writes.
/// The other fields are copied as they are, because they may hold deferred reads.
fn with_responses(
    body: &[u8],
    txn: &pb::TxnRequest,
    mounts: &Mounts,
    responses: &mut dyn Iterator<Item = pb::PutResponse>,
) -> Vec<u8> {
    let mut ops = branch(txn, Fields(body).number(SUCCEEDED) != 0);
    let mut out = Vec::new();
    let mut fields = Fields(body);
    let mut rest = body;
    while let Some((number, content)) = fields.next() {
        let field = &rest[..rest.len() - fields.0.len()];
        rest = fields.0;
        if number != RESPONSES {
            out.extend_from_slice(field);
            continue;
        }
        match ops.next() {
            Some(Op::RequestTxn(nested)) => {
                let inner = Fields(content).next().map_or(&[][..], |(_, inner)| inner);
                let mut op = Vec::new();
                encode_field(NESTED, &with_responses(inner, nested, mounts, responses), &mut op);
                encode_field(RESPONSES, &op, &mut out);
            }
            Some(op) if as_call(op, mounts).is_some() => {
                let op = pb::ResponseOp { response: responses.next().map(Response::ResponsePut) };
                encode_field(RESPONSES, &op.encode_to_vec(), &mut out);
            }
            Some(_) => out.extend_from_slice(field),
            None => {}
        }
    }
    out
}
