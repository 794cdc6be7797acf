//! Completes a response in which the state machine has left queries in place of large reads (see
//! "Compact outcomes" in `wit/README.md`).
//!
//! All members hash the response into the state digest with the queries still in it. Only the
//! member that proposed the entry runs the queries, and not on the apply thread.
//!
//! Invariant: the queries read the view of the batch that contains their entry. A compaction is always the first
//! entry of its batch, so that view still has every revision that the entry could read.

use std::sync::Arc;

use bytes::Bytes;
use instar_raft::types::Entry;
use instar_runtime::{CallError, Claim, Fault, LocalFailure, Outcome, PinnedView, QueryError};
use instar_storage::{StorageError, View};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::entries::command_of;
use super::fields::Fields;
use super::operation_metrics::ETCD;

/// The field that holds a query.
const QUERY: u32 = 1000;
/// That field without content, with which a response begins if it has queries.
const MARK: &[u8] = &[0xc2, 0x3e, 0];
/// `compaction` of an InternalRaftRequest.
const COMPACTION: u32 = 7;
/// How deeply messages may nest: two levels for each transaction that the built-in machine accepts,
/// and some more.
const DEPTH: u32 = 300;

/// Whether an outcome's response must be completed.
pub(super) fn has_any(outcome: &Outcome) -> bool {
    outcome.response.as_ref().is_ok_and(|body| body.starts_with(MARK))
}

/// Adds the view that has committed the outcome, if the response needs it.
pub(super) fn with_view(outcome: Outcome, view: &Arc<View>) -> Outcome {
    Outcome { view: has_any(&outcome).then(|| PinnedView(view.clone())), ..outcome }
}

/// The entries that may share a batch: the first, and those before the next compaction.
pub(super) fn before_compaction(entries: &[Entry]) -> &[Entry] {
    let is_compaction = |entry: &Entry| {
        let command = command_of(entry).filter(|command| !command.for_host);
        match command.and_then(|command| Fields(&command.request).next()) {
            Some((ETCD, request)) => Fields(request).any(|(kind, _)| kind == COMPACTION),
            _ => false,
        }
    };
    entries.iter().skip(1).position(is_compaction).map_or(entries, |last| &entries[..=last])
}

/// Replaces each query in the body of a TxnResponse or DeleteRangeResponse by its response. `run` must take the
/// memory of its responses from `claim`.
pub fn complete_response(
    body: &Bytes,
    claim: &Claim,
    run: &mut dyn FnMut(&[u8]) -> Result<Bytes, QueryError>,
) -> Result<Bytes, QueryError> {
    let mut completion = Completion { body, run, parts: Vec::new(), bytes: 0 };
    completion.message(body.strip_prefix(MARK).unwrap_or(body), Message::Txn, DEPTH)?;
    // The other parts are added to the buffer of the largest one, so that it is not copied.
    let Completion { mut parts, bytes, .. } = completion;
    let Some(largest) = (0..parts.len()).max_by_key(|at| parts[*at].len()) else {
        return Ok(Bytes::new());
    };
    let mut response = Vec::from(std::mem::take(&mut parts[largest]));
    let added_bytes = bytes - response.len();
    if !claim.take_for(&mut response, added_bytes) {
        return Err(CallError::Local(LocalFailure::Storage(StorageError::Interrupted)).into());
    }
    let (own_bytes, start) = (response.len(), parts[..largest].iter().map(Bytes::len).sum());
    response.resize(bytes, 0);
    response.copy_within(..own_bytes, start);
    let mut end = 0;
    for (at, part) in parts.iter().enumerate() {
        response[end..end + part.len()].copy_from_slice(part);
        end += if at == largest { own_bytes } else { part.len() };
    }
    Ok(response.into())
}

/// The messages that can hold a query.
#[derive(Clone, Copy)]
enum Message {
    /// Also the response to a single delete, which has no other field 3 if it has a query.
    Txn,
    /// A ResponseOp.
    Operation,
    RangeOrDelete,
}

impl Message {
    fn nested(self, field: u32) -> Option<Message> {
        match (self, field) {
            (Message::Txn, 3) => Some(Message::Operation),
            (Message::Operation, 1 | 3) => Some(Message::RangeOrDelete),
            (Message::Operation, 4) => Some(Message::Txn),
            _ => None,
        }
    }
}

/// The response in parts.
struct Completion<'a> {
    body: &'a Bytes,
    run: &'a mut dyn FnMut(&[u8]) -> Result<Bytes, QueryError>,
    parts: Vec<Bytes>,
    bytes: usize,
}

impl Completion<'_> {
    /// Adds the fields of a message, which is a slice of the body.
    fn message(&mut self, message: &[u8], kind: Message, depth: u32) -> Result<(), QueryError> {
        let malformed = || CallError::Fault(Fault::new("its response is malformed"));
        let depth = depth.checked_sub(1).ok_or_else(malformed)?;
        let mut fields = Fields(message);
        while let rest @ [_, ..] = fields.0 {
            let (number, content) = fields.next().ok_or_else(malformed)?;
            if number == QUERY {
                let response = (self.run)(content)?;
                self.push(response);
            } else if let Some(nested) = kind.nested(number) {
                // The length precedes the content, and is known only after it.
                let (head_at, before) = (self.parts.len(), self.bytes);
                self.push(Bytes::new());
                self.message(content, nested, depth)?;
                let mut head = Vec::new();
                encode_key(number, WireType::LengthDelimited, &mut head);
                encode_varint((self.bytes - before) as u64, &mut head);
                self.bytes += head.len();
                self.parts[head_at] = head.into();
            } else {
                self.push(self.body.slice_ref(&rest[..rest.len() - fields.0.len()]));
            }
        }
        Ok(())
    }

    fn push(&mut self, part: Bytes) {
        self.bytes += part.len();
        self.parts.push(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut field = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut field);
        encode_varint(content.len() as u64, &mut field);
        [&field, content].concat()
    }

    fn completed(body: &[u8]) -> Result<Bytes, QueryError> {
        let claim = instar_runtime::ResponseMemory::new(1 << 20).claim();
        complete_response(&[MARK, body].concat().into(), &claim, &mut |query| {
            Ok(query.repeat(100).into())
        })
    }

    #[test]
    fn lengths_of_enclosing_messages_are_corrected() {
        let nested = |range: &[u8]| field(3, &field(4, &field(3, &field(1, range))));
        assert_eq!(MARK, field(QUERY, b""));
        let expected = nested(&b"ab".repeat(100));
        assert_eq!(completed(&nested(&field(QUERY, b"ab"))).expect("a response"), expected);
    }

    #[test]
    fn malformed_or_too_deep_response_is_a_fault() {
        let deep = (0..DEPTH).fold(Vec::new(), |inner, _| field(3, &field(4, &inner)));
        for body in [&b"\x1a\x05ab"[..], b"\xff", &deep] {
            assert!(matches!(completed(body), Err(QueryError::Failed(CallError::Fault(_)))));
        }
    }
}
