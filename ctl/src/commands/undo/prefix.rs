//! Plans how to make a range of keys what it once was, by reading both versions in order.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use proto::mvccpb::KeyValue;

use super::backup::BackupKeys;
use super::plan::Plan;
use crate::client::Client;
use crate::commands::support::past_events::Span;
use crate::commands::support::reads::{PAGE_BYTES, Pager, span_after};
use crate::failure::Failure;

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
    pager: Pager,
}

impl<'a> Cursor<'a> {
    fn new(source: &'a Source, span: &Span) -> Self {
        Self { source, rest: Some(span.clone()), page: VecDeque::new(), pager: Pager::default() }
    }

    /// The next key.
    async fn peek(&mut self, client: &Client) -> Result<Option<Bytes>, Failure> {
        if self.page.is_empty()
            && let Some(span) = self.rest.take()
        {
            let (page, has_more) = match self.source {
                Source::Revision(revision) => {
                    let page = self.pager.read(client, &span, *revision).await?;
                    (page.kvs, page.more)
                }
                Source::Backup(keys) => keys.page(&span, PAGE_BYTES)?,
            };
            self.rest = span_after(span, &page, has_more);
            self.page = page.into();
        }
        Ok(self.page.front().map(|pair| pair.key.clone()))
    }

    fn pop_if(&mut self, is_next: bool) -> Option<KeyValue> {
        self.page.pop_front_if(|_| is_next)
    }
}
