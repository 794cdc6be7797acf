//! Normalises the order of rows that tie in a sorted range.
//!
//! The API leaves their order unspecified. etcd uses Go's sort, which keeps ties in key order for
//! up to twelve rows and is unstable for more. For larger results, ties are therefore sorted by key
//! before responses are compared. If a limit cuts through a run of ties, any rows of that run are
//! accepted.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;

use super::{Call, Message};

/// Up to this many rows, Go uses insertion sort, which is stable.
const STABLE_ROWS_MAX: i64 = 12;

/// Makes responses to the same request comparable where the sort order is unspecified.
pub fn normalise(call: &Call, messages: &mut [Message]) {
    for message in messages {
        match (call, message) {
            (Call::Range(request), Message::Range(response)) => normalise_range(request, response),
            (Call::Txn(request), Message::Txn(response)) => normalise_txn(request, response),
            _ => {}
        }
    }
}

fn normalise_txn(request: &pb::TxnRequest, response: &mut pb::TxnResponse) {
    let ops = if response.succeeded { &request.success } else { &request.failure };
    for (op, result) in ops.iter().zip(&mut response.responses) {
        match (&op.request, &mut result.response) {
            (Some(Request::RequestRange(op)), Some(Response::ResponseRange(response))) => {
                normalise_range(op, response);
            }
            (Some(Request::RequestTxn(op)), Some(Response::ResponseTxn(response))) => {
                normalise_txn(op, response);
            }
            _ => {}
        }
    }
}

fn normalise_range(request: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    let by_key = request.sort_target() == SortTarget::Key;
    if response.count <= STABLE_ROWS_MAX || by_key && request.sort_order() != SortOrder::None {
        return;
    }
    let equal = |a: &KeyValue, b: &KeyValue| match request.sort_target() {
        SortTarget::Key => false,
        SortTarget::Version => a.version == b.version,
        SortTarget::Create => a.create_revision == b.create_revision,
        SortTarget::Mod => a.mod_revision == b.mod_revision,
        // Without values, ties cannot be identified, so treat all rows as tied.
        SortTarget::Value => request.keys_only || a.value == b.value,
    };
    let mut runs: Vec<&mut [KeyValue]> = response.kvs.chunk_by_mut(equal).collect();
    runs.iter_mut().for_each(|run| run.sort_by(|a, b| a.key.cmp(&b.key)));
    if response.more
        && let Some(last) = runs.last_mut()
    {
        last.fill(KeyValue::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(keys: &[(&'static str, i64)], more: bool) -> pb::RangeResponse {
        let kvs = keys.iter().map(|&(key, mod_revision)| KeyValue {
            key: key.into(),
            mod_revision,
            ..Default::default()
        });
        pb::RangeResponse { kvs: kvs.collect(), count: 20, more, ..Default::default() }
    }

    fn normalised(
        request: &pb::RangeRequest,
        mut response: pb::RangeResponse,
    ) -> pb::RangeResponse {
        normalise_range(request, &mut response);
        response
    }

    #[test]
    fn only_tied_rows_may_be_reordered() {
        let request =
            pb::RangeRequest { sort_target: SortTarget::Mod.into(), ..Default::default() };
        let one = normalised(&request, response(&[("a", 1), ("c", 2), ("b", 2), ("d", 3)], false));
        let same = normalised(&request, response(&[("a", 1), ("b", 2), ("c", 2), ("d", 3)], false));
        let other =
            normalised(&request, response(&[("b", 2), ("a", 1), ("c", 2), ("d", 3)], false));
        assert_eq!(one, same);
        assert_ne!(one, other);
    }

    #[test]
    fn ties_cut_by_a_limit_are_interchangeable() {
        let request =
            pb::RangeRequest { sort_target: SortTarget::Mod.into(), ..Default::default() };
        let one = normalised(&request, response(&[("a", 1), ("c", 2)], true));
        assert_eq!(one, normalised(&request, response(&[("a", 1), ("b", 2)], true)));
        assert_ne!(one, normalised(&request, response(&[("a", 1)], true)));
    }
}
