//! Plans how to make a range of keys what it once was, by reading both versions in order.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use tonic::Code;

use super::backup::BackupKeys;
use super::plan::Plan;
use crate::client::{Client, Retry};
use crate::commands::support::past_events::Span;
use crate::failure::Failure;

/// The size that a page should have, and the size from which it is refused and read in parts.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_BYTES_MAX: usize = 64 << 20;
/// For each page, etcd counts all remaining keys, so pages must be long.
const PAGE_KEYS_MAX: usize = 20_000;
const FIRST_PAGE_KEYS: usize = 64;
const PAGE_GROWTH: usize = 8;

pub enum Source {
    /// 0 is the latest revision, read again for each page. The guards make that safe.
    Revision(i64),
    Backup(Box<BackupKeys>),
}

pub async fn plan(plan: &mut Plan<'_>, spans: &[Span], source: &Source) -> Result<(), Failure> {
    for span in spans {
        let mut pairs = Pairs::new([source, &Source::Revision(0)], span);
        while let Some((key, [wanted, current])) = pairs.next(plan.client).await? {
            plan.add(key, wanted, current, false).await?;
        }
    }
    Ok(())
}

/// The keys that either of two sources has in a span, in order.
pub struct Pairs<'a>([Cursor<'a>; 2]);

impl<'a> Pairs<'a> {
    pub fn new(sources: [&'a Source; 2], span: &Span) -> Self {
        Self(sources.map(|source| Cursor::new(source, span)))
    }

    /// The next key, and what each source has for it.
    pub async fn next(
        &mut self,
        client: &Client,
    ) -> Result<Option<(Bytes, [Option<KeyValue>; 2])>, Failure> {
        let [left, right] = &mut self.0;
        let (order, key) = match tokio::try_join!(left.peek(client), right.peek(client))? {
            (None, None) => return Ok(None),
            (Some(key), None) => (Ordering::Less, key),
            (None, Some(key)) => (Ordering::Greater, key),
            (Some(left), Some(right)) => (left.cmp(&right), left.min(right)),
        };
        Ok(Some((key, [left.pop_if(order.is_le()), right.pop_if(order.is_ge())])))
    }
}

/// Reads a span in pages.
struct Cursor<'a> {
    source: &'a Source,
    /// The keys after the page, if there are any.
    rest: Option<Span>,
    page: VecDeque<KeyValue>,
    page_keys: usize,
}

impl<'a> Cursor<'a> {
    fn new(source: &'a Source, span: &Span) -> Self {
        Self { source, rest: Some(span.clone()), page: VecDeque::new(), page_keys: FIRST_PAGE_KEYS }
    }

    /// The next key.
    async fn peek(&mut self, client: &Client) -> Result<Option<Bytes>, Failure> {
        if self.page.is_empty()
            && let Some(span) = self.rest.take()
        {
            let (page, has_more) = match self.source {
                Source::Revision(revision) => self.read(client, &span, *revision).await?,
                Source::Backup(keys) => keys.page(&span, PAGE_BYTES)?,
            };
            let last = if has_more { page.last() } else { None };
            self.rest = last.map(|last| ([&last.key[..], b"\0"].concat().into(), span.1));
            self.page = page.into();
        }
        Ok(self.page.front().map(|pair| pair.key.clone()))
    }

    fn pop_if(&mut self, is_next: bool) -> Option<KeyValue> {
        self.page.pop_front_if(|_| is_next)
    }

    async fn read(
        &mut self,
        client: &Client,
        (key, range_end): &Span,
        revision: i64,
    ) -> Result<(Vec<KeyValue>, bool), Failure> {
        loop {
            let key = key.clone();
            let range_end = range_end.clone();
            let limit = self.page_keys as i64;
            let request =
                pb::RangeRequest { key, range_end, limit, revision, ..Default::default() };
            let response = client.call(Retry::Read, |connection| {
                let mut service = client.kv(connection).max_decoding_message_size(PAGE_BYTES_MAX);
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
                    return Ok((page.kvs, page.more));
                }
            }
        }
    }
}
