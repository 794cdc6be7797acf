//! Collects a step's changes for `react`, in pages of a bounded size.
//!
//! Only the keys and their new values are held at once: the request bounds the values. Previous
//! values are read page by page, once for all modules.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::limits::{MODULE_EVENT_BYTES, MODULE_EVENTS, MODULE_FUEL};

use super::entry::{EntryContext, Stop, check_bytes, check_count};
use super::kv_access::{Touched, touched};
use super::reader::{MachineReader, ReadMode};
use crate::runtime::{LocalFailure, QueryError, Read, StateReader, TouchedKey};

/// The changes to keys that reacting modules cover.
pub(super) enum Changed {
    Nothing,
    OnePage(Page),
    Pages(Changes),
}

pub(super) struct Changes {
    pub keys: Arc<Touched>,
    /// The revision before them.
    revision: u64,
    /// Unless a key changed twice, one with version 1 is new and needs no read.
    trusts_versions: bool,
}

pub(super) struct Page {
    pub events: Arc<BTreeMap<Bytes, TouchedKey>>,
    /// The first key of the next page.
    pub next: Option<Bytes>,
    /// The size of the events, and of the first one that did not fit.
    bytes: usize,
}

/// `revision` is the one before the step. Rejects several pages in an environment without them.
pub(super) fn of_last_step(entry: &EntryContext<'_, '_>, revision: u64) -> Result<Changed, Stop> {
    let modules = entry.modules;
    if modules.reacting().next().is_none() {
        return Ok(Changed::Nothing);
    }
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let mut keys = touched(entry.draft.tables()?, outcome)?;
    let trusts_versions = entry.has_module_settings() && keys.len() == outcome.events.len();
    keys.retain(|key, _| modules.reacting().any(|it| it.covers(key)));
    let has_pages = entry.environment().has_complete_reactions();
    if !has_pages {
        check_count(keys.len())?;
    }
    let changes = Changes { keys: Arc::new(keys), revision, trusts_versions };
    if changes.keys.len() > MODULE_EVENTS {
        return Ok(Changed::Pages(changes));
    }
    let page = changes.page(entry, b"", MODULE_EVENTS)?;
    if !has_pages {
        check_bytes(page.bytes)?;
    }
    Ok(match page.next {
        Some(_) => Changed::Pages(changes),
        None if page.events.is_empty() => Changed::Nothing,
        None => Changed::OnePage(page),
    })
}

impl Changes {
    /// Up to `limit` changes from the key `from` on. The first may have any size.
    pub fn page(
        &self,
        entry: &EntryContext<'_, '_>,
        from: &[u8],
        limit: usize,
    ) -> Result<Page, Stop> {
        let revision = self.revision;
        let mut reader: Box<dyn StateReader> = match entry.has_module_settings() {
            true => Box::new(MachineReader { revision, ..entry.reader(ReadMode::Before(None))? }),
            false => Box::new(entry.reader_of(entry.draft.context.view(), ReadMode::Metered)?),
        };
        let (mut events, mut next, mut bytes) = (BTreeMap::new(), None, 0);
        for (key, current) in self.keys.range::<[u8], _>((Bound::Included(from), Bound::Unbounded))
        {
            let is_new = self.trusts_versions && current.as_ref().is_some_and(|kv| kv.version == 1);
            let previous = match is_new {
                true => None,
                false => {
                    let read = reader.range(Read::key(key), MODULE_FUEL);
                    read.map_err(|error| QueryError::Failed(error.into_failure()))?.0.pop()
                }
            };
            let values = current.iter().chain(&previous).map(|kv| kv.value.len());
            bytes += key.len() + values.sum::<usize>();
            if events.len() == limit || (bytes > MODULE_EVENT_BYTES && !events.is_empty()) {
                next = Some(key.clone());
                break;
            }
            let event = TouchedKey { key: key.clone(), current: current.clone(), previous };
            events.insert(key.clone(), event);
            // Earlier environments read no further, so a fault there is not part of their result.
            if bytes > MODULE_EVENT_BYTES && !entry.environment().has_complete_reactions() {
                break;
            }
        }
        Ok(Page { events: Arc::new(events), next, bytes })
    }
}
