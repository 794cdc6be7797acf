//! A line of the request log. docs/overload.md describes it.
//!
//! A filter by prefix also passes ranges that overlap the prefix, and a filter for writes also passes writes that
//! failed. A line has no error text. With a filter by prefix:
//!
//! - `key` of a transaction is the first key under the prefix that it changed, or else the first that passes the
//!   filters.
//! - `changed` says whether a request put a key under the prefix, or deleted any in an overlapping range.
//! - `lease` and `key` of a revocation are the lease, and its first key under the prefix. Reading that key costs a
//!   quorum check, and misses a key that is attached at the same moment.

use std::cell::LazyCell;

use instar_apply::Fields;
use instar_config::logging::{printable, time_before};
use instar_metrics::{METHOD_CODES, member_label};
use instar_node::load::prefixes::cut;
use instar_node::load::{Filter, Notes, Source, Stage};
use serde::Serialize;

use super::operations::{self, Operation};
use super::{Ended, method_name};
use crate::context::Service;
use crate::grpc::method::Method;
use crate::identity::Caller;

#[derive(Serialize)]
struct Line<'a> {
    time: &'a str,
    member: String,
    client: String,
    user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    method: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    request_bytes: usize,
    response_bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    result: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    succeeded: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<bool>,
    duration_us: u128,
    queue_us: u128,
}

/// Queues a line in each sink whose filter the request passes.
pub(super) fn push<C>(
    service: &Service<C>,
    source: &Source<'_>,
    caller: Caller<'_>,
    ended: &Ended<'_>,
    notes: &Notes,
) {
    let time = LazyCell::new(|| time_before(ended.took));
    let text = |bytes: &[u8]| (!bytes.is_empty()).then(|| printable(cut(bytes)));
    for sink in service.load.requests.sinks().iter() {
        let Some(operation) = passed(&sink.filter, source, ended.method, notes) else {
            continue;
        };
        sink.push(|| {
            let outcome = Outcome::of(ended, notes, &sink.filter.prefix);
            let operation = outcome.change.or(operation);
            let is_revoke = ended.method == Method::LeaseRevoke;
            let line = Line {
                time: &time,
                member: member_label(service.settings.member_id),
                client: source.client_name(),
                user_agent: source.agent_name(),
                address: caller.address().map(|address| address.to_string()),
                method: method_name(ended.path),
                key: operation.and_then(|operation| text(operation.key)),
                range_end: operation.and_then(|operation| text(operation.range_end)),
                lease: is_revoke.then(|| format!("{:016x}", Fields(&notes.request).number(1))),
                request_bytes: notes.request_bytes,
                response_bytes: ended.sent_bytes,
                revision: Some(notes.revision).filter(|revision| *revision > 0),
                result: METHOD_CODES.get(ended.code() as usize).unwrap_or(&"Unknown"),
                succeeded: outcome.succeeded,
                changed: outcome.changed,
                duration_us: ended.took.as_micros(),
                queue_us: notes.time(Stage::Queue).as_micros(),
            };
            serde_json::to_string(&line).expect("strings and numbers are valid JSON")
        });
    }
}

/// What a write did to the keys with a prefix. Nothing is known of one that has failed: after a
/// timeout, it may still be applied.
#[derive(Default)]
struct Outcome<'a> {
    /// Whether the comparisons of a transaction held.
    succeeded: Option<bool>,
    changed: Option<bool>,
    /// The first operation of a transaction that changed a key.
    change: Option<Operation<'a>>,
}

impl<'a> Outcome<'a> {
    fn of(ended: &Ended<'_>, notes: &'a Notes, prefix: &[u8]) -> Outcome<'a> {
        let mut outcome = Outcome::default();
        if ended.error.is_some() {
            return outcome;
        }
        match ended.method {
            Method::Txn => {
                outcome.succeeded = Some(operations::has_succeeded(&notes.response));
                outcome.change = operations::change_in_txn(&notes.request, &notes.response, prefix);
                outcome.changed = Some(outcome.change.is_some());
            }
            Method::DeleteRange => outcome.changed = Some(operations::has_deleted(&notes.response)),
            _ => {}
        }
        outcome
    }
}

/// If a request passes a filter, returns its first operation that does, if it names keys.
fn passed<'a>(
    filter: &Filter,
    source: &Source<'_>,
    method: Method,
    notes: &'a Notes,
) -> Option<Option<Operation<'a>>> {
    let request = &notes.request;
    // An Alarm request without an action lists the alarms.
    let lists_alarms = method == Method::Alarm && Fields(request).number(1) == 0;
    if filter.writes_only && (!method.may_write() || lists_alarms)
        || filter.client.as_ref().is_some_and(|client| *client != source.client_name())
        || filter.user_agent.as_ref().is_some_and(|agent| *agent != source.agent_name())
    {
        return None;
    }
    let must_write = filter.writes_only && method == Method::Txn;
    let is_wanted =
        |it: &Operation<'_>| it.touches(&filter.prefix) && (it.is_write() || !must_write);
    let operation = match (method, &notes.revoked_lease) {
        (Method::LeaseRevoke, Some(lease)) => operations::deletes_of_lease(lease).find(is_wanted),
        // It may have deleted any key.
        (Method::LeaseRevoke, None) => return Some(None),
        _ => operations::find(method, request, is_wanted),
    };
    let needs_operation = must_write || !filter.prefix.is_empty();
    if needs_operation && operation.is_none() {
        return None;
    }
    Some(operation)
}
