//! Reads many keys in bounded memory: a range in pages, or single keys in one transaction.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use tonic::Code;

use super::past_events::Span;
use crate::client::{Client, Retry};
use crate::failure::Failure;

/// The size that a page should have.
pub const PAGE_BYTES: usize = 8 << 20;
/// The size from which a response is refused, and its keys are read in parts.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// For each page, etcd counts all remaining keys, so pages must be long.
const PAGE_KEYS_MAX: usize = 20_000;
const FIRST_PAGE_KEYS: usize = 64;
const PAGE_GROWTH: usize = 8;

/// Fits the length of each page to the sizes of the keys and values before it.
pub struct Pager {
    page_keys: usize,
}

impl Default for Pager {
    fn default() -> Self {
        Self { page_keys: FIRST_PAGE_KEYS }
    }
}

impl Pager {
    /// Reads the first page of a span at a revision, or the latest for 0.
    pub async fn read(
        &mut self,
        client: &Client,
        (key, range_end): &Span,
        revision: i64,
    ) -> Result<pb::RangeResponse, Failure> {
        loop {
            let key = key.clone();
            let range_end = range_end.clone();
            let limit = self.page_keys as i64;
            let request =
                pb::RangeRequest { key, range_end, limit, revision, ..Default::default() };
            let response = client.call(Retry::Read, |connection| {
                let mut service =
                    client.kv(connection).max_decoding_message_size(RESPONSE_BYTES_MAX);
                let request = request.clone();
                async move { service.range(request).await }
            });
            match response.await {
                Err(it) if it.grpc_code == Some(Code::ResourceExhausted) && self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(PAGE_GROWTH);
                }
                Err(failure) => return Err(failure),
                Ok(page) => {
                    let fitting = PAGE_BYTES * page.kvs.len() / page.encoded_len().max(1);
                    self.page_keys =
                        fitting.clamp(1, PAGE_KEYS_MAX.min(self.page_keys * PAGE_GROWTH));
                    return Ok(page);
                }
            }
        }
    }
}

/// What is left of a span after one of its pages.
pub fn span_after((_, end): Span, page: &[KeyValue], has_more: bool) -> Option<Span> {
    let last = if has_more { page.last() } else { None };
    last.map(|last| ([&last.key[..], b"\0"].concat().into(), end))
}

pub fn get(key: &Bytes, revision: i64) -> pb::RequestOp {
    let range = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
    pb::RequestOp { request: Some(Request::RequestRange(range)) }
}

/// The results of a transaction's `count` operations, which are all from `get`.
pub fn pairs(response: pb::TxnResponse, count: usize) -> Result<Vec<Option<KeyValue>>, Failure> {
    let pair = |operation: pb::ResponseOp| match operation.response? {
        pb::response_op::Response::ResponseRange(range) => Some(range.kvs.into_iter().next()),
        _ => None,
    };
    let pairs = Vec::from_iter(response.responses.into_iter().filter_map(pair));
    if pairs.len() == count {
        Ok(pairs)
    } else {
        Err(Failure::error("the server's response does not match the transaction"))
    }
}
