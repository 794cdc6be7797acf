//! Reads many keys without straining the server: a range in pages, or single keys in transactions.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;

use crate::cluster::{Cluster, RANGE, Refusal, TXN};
use crate::error::Error;

/// The size that a page should have.
pub const PAGE_BYTES: usize = 8 << 20;
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_GROWTH: usize = 8;
/// etcd counts all remaining keys for each page. Only for that reason, a page may have a hundredth of them.
const PAGE_KEYS: std::ops::RangeInclusive<usize> = 1_000..=10_000;
/// etcd's default for `--max-txn-ops`.
pub const TXN_KEYS: usize = 128;

/// The start and the end of a range of keys, as in a request.
pub type Span = (Bytes, Bytes);

pub fn prefix_span(prefix: &Bytes) -> Span {
    let start = if prefix.is_empty() { Bytes::from_static(&[0]) } else { prefix.clone() };
    (start, proto::prefix_end(prefix))
}

/// The smallest key that follows `key`.
pub fn after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// Keys in ascending order.
pub trait Source {
    /// The next keys. There are none only at the end.
    fn page(&mut self) -> impl Future<Output = Result<Vec<KeyValue>, Error>>;
}

/// The state that a [`Pager`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// For 0, the latest revision at the first page.
    Revision(i64),
    /// The latest revision at each page, which no compaction removes.
    Latest,
}

/// Reads a span in pages of about [`PAGE_BYTES`].
///
/// A request can only limit the number of keys, so that number follows the sizes in the page before. Keys in another
/// directory may be far larger, as Kubernetes' secrets are after its events. Long pages therefore stop at the end of
/// their directory, and the next page is short.
pub struct Pager<'a, C> {
    cluster: &'a C,
    rest: Option<Span>,
    at: At,
    /// About how many keys follow the last page.
    pub remaining: u64,
    page_keys: usize,
    /// The end of the directory in which pages are long.
    stop: Option<Bytes>,
}

impl<'a, C: Cluster> Pager<'a, C> {
    pub fn new(cluster: &'a C, span: Span, at: At) -> Self {
        Self { cluster, rest: Some(span), at, remaining: 0, page_keys: FIRST_PAGE_KEYS, stop: None }
    }

    /// The revision that it reads, or 0 for the latest.
    pub fn revision(&self) -> i64 {
        if let At::Revision(revision) = self.at { revision } else { 0 }
    }

    async fn request(&mut self, (key, end): &Span) -> Result<pb::RangeResponse, Error> {
        loop {
            let request = pb::RangeRequest {
                key: key.clone(),
                range_end: self.stop.as_ref().unwrap_or(end).clone(),
                limit: self.page_keys as i64,
                revision: self.revision(),
                ..Default::default()
            };
            match self.cluster.call(RANGE, request).await {
                Err(error) if error.is(Refusal::TooLarge) && self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(PAGE_GROWTH);
                }
                page => return Ok(page?),
            }
        }
    }

    fn advance(&mut self, page: &pb::RangeResponse, end: Bytes) {
        let known = if self.stop.is_some() { self.remaining } else { page.count.unsigned_abs() };
        self.remaining = known.saturating_sub(page.kvs.len() as u64);
        let (true, Some(first), Some(last)) = (page.more, page.kvs.first(), page.kvs.last()) else {
            self.rest = self.stop.take().map(|start| (start, end));
            self.page_keys = FIRST_PAGE_KEYS;
            return;
        };
        let longest = (self.remaining as usize / 100).clamp(*PAGE_KEYS.start(), *PAGE_KEYS.end());
        let fitting = PAGE_BYTES * page.kvs.len() / page.encoded_len();
        let wanted = fitting.clamp(1, longest);
        // Only after a long page, so that small directories cause no short pages.
        if page.kvs.len() * 2 >= wanted && self.stop.is_none() {
            let stop = Bytes::from(proto::after_prefix(common_directory(&first.key, &last.key)));
            self.stop =
                Some(stop).filter(|stop| !stop.is_empty() && (end[..] == [0] || *stop < end));
        }
        self.page_keys = wanted.min(self.page_keys * PAGE_GROWTH);
        self.rest = Some((after(&last.key), end));
    }
}

fn common_directory<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    let common = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    &one[..one[..common].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

impl<C: Cluster> Source for Pager<'_, C> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        while let Some(span) = self.rest.clone() {
            let page = self.request(&span).await?;
            if self.at == At::Revision(0) {
                self.at = At::Revision(page.header.map_or(0, |header| header.revision));
            }
            self.advance(&page, span.1);
            if !page.kvs.is_empty() {
                return Ok(page.kvs);
            }
        }
        Ok(Vec::new())
    }
}

/// The keys that either of two sources has, in order.
pub struct Pairs<L, R> {
    sources: (L, R),
    pages: [VecDeque<KeyValue>; 2],
    has_ended: [bool; 2],
}

impl<L: Source, R: Source> Pairs<L, R> {
    pub fn new(left: L, right: R) -> Self {
        Self { sources: (left, right), pages: Default::default(), has_ended: [false; 2] }
    }

    /// The next key, and what each source has for it.
    pub async fn next(&mut self) -> Result<Option<(Bytes, [Option<KeyValue>; 2])>, Error> {
        let [left, right] = &mut self.pages;
        if left.is_empty() && !self.has_ended[0] {
            *left = self.sources.0.page().await?.into();
        }
        if right.is_empty() && !self.has_ended[1] {
            *right = self.sources.1.page().await?.into();
        }
        self.has_ended = [left.is_empty(), right.is_empty()];
        let (order, key) = match (left.front(), right.front()) {
            (None, None) => return Ok(None),
            (Some(pair), None) => (Ordering::Less, &pair.key),
            (None, Some(pair)) => (Ordering::Greater, &pair.key),
            (Some(left), Some(right)) => (left.key.cmp(&right.key), (&left.key).min(&right.key)),
        };
        let key = key.clone();
        Ok(Some((
            key,
            [left.pop_front_if(|_| order.is_le()), right.pop_front_if(|_| order.is_ge())],
        )))
    }
}

/// Reads single keys at a revision, or for 0 the latest. A refusal names the key.
pub async fn look_up(
    cluster: &impl Cluster,
    keys: &[Bytes],
    revision: i64,
) -> Result<Vec<Option<KeyValue>>, Error> {
    let mut found = Vec::with_capacity(keys.len());
    let mut step = TXN_KEYS;
    while found.len() < keys.len() {
        let part = &keys[found.len()..keys.len().min(found.len() + step)];
        let mut success = Vec::new();
        for key in part {
            let range = pb::RangeRequest { key: key.clone(), revision, ..Default::default() };
            success.push(pb::RequestOp { request: Some(Request::RequestRange(range)) });
        }
        let response: pb::TxnResponse =
            match cluster.call(TXN, pb::TxnRequest { success, ..Default::default() }).await {
                Ok(response) => response,
                Err(error) if matches!(error.refusal, None | Some(Refusal::Other)) => {
                    return Err(error.into());
                }
                Err(error) if part.len() == 1 => {
                    return Err(Error::Refused { key: part[0].clone(), error });
                }
                Err(_) => {
                    step = part.len() / 2;
                    continue;
                }
            };
        if response.responses.len() != part.len() {
            return Err(Error::Response);
        }
        for operation in response.responses {
            let Some(Response::ResponseRange(range)) = operation.response else {
                return Err(Error::Response);
            };
            found.push(range.kvs.into_iter().next());
        }
    }
    Ok(found)
}
