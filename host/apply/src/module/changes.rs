//! Collects a step's changes for `react`, in pages of a bounded size.
//!
//! Only the keys and their new values are held at once: the request bounds the values. Previous
//! values are read page by page, once for all modules.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{KeyValue, LocalFailure, QueryError, Read, StateReader, TouchedKey};

use super::active::ActiveModule;
use super::entry::{EntryContext, Stop, check_bytes, check_count};
use super::reader::{MachineReader, ReadMode};
use super::touched::Touched;
use crate::limits::{MODULE_EVENT_BYTES, MODULE_FUEL};

/// The changes to keys that reacting modules cover.
pub(super) enum Changed {
    Nothing,
    OnePage(Page),
    Pages { changes: Changes, keys_per_page: usize },
}

pub(super) struct Changes {
    pub keys: Arc<Touched>,
    /// The revision before the changes.
    revision: u64,
    /// Whether a key with version 1 is known to be new, so that its previous value need not be read. False if
    /// a key has changed twice, or if the rules require reading the committed state.
    trusts_versions: bool,
}

pub(super) struct Page {
    pub events: Arc<BTreeMap<Bytes, TouchedKey>>,
    /// The first key of the next page.
    pub next: Option<Bytes>,
}

/// `revision` is the one before the step. Rejects several pages in an environment without them.
pub(super) fn of_last_step(entry: &EntryContext<'_, '_>, revision: u64) -> Result<Changed, Stop> {
    let modules = entry.modules;
    if modules.reacting().next().is_none() {
        return Ok(Changed::Nothing);
    }
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let keys = Touched::of(entry.draft.tables()?, outcome)?;
    let rules = entry.rules();
    let trusts_versions = !rules.reads_committed_state && keys.count() == outcome.events.len();
    let keys = keys.filtered(|key| modules.reacting().any(|it| it.covers(key)));
    let changes = Changes { keys: Arc::new(keys), revision, trusts_versions };
    let Some(pages) = rules.reaction_pages else {
        return Ok(Changed::of_only_page(changes.only_page(entry)?));
    };
    if changes.keys.count() <= pages.keys {
        let page = changes.page(entry, b"", pages.keys)?;
        if page.next.is_none() {
            return Ok(Changed::of_only_page(page));
        }
    }
    let has_version_1 = modules.reacting().any(ActiveModule::is_version_1);
    let keys_per_page = if has_version_1 { pages.keys_for_version_1 } else { pages.keys };
    Ok(Changed::Pages { changes, keys_per_page })
}

impl Changed {
    fn of_only_page(page: Page) -> Self {
        if page.events.is_empty() { Changed::Nothing } else { Changed::OnePage(page) }
    }
}

impl Changes {
    /// Up to `limit` changes from the key `from` on. The first may have any size.
    pub fn page(
        &self,
        entry: &EntryContext<'_, '_>,
        from: &[u8],
        limit: usize,
    ) -> Result<Page, Stop> {
        let mut reader = self.reader(entry)?;
        let mut events = BTreeMap::new();
        let mut bytes = 0;
        for (key, current) in self.keys.changes_from(from) {
            let event = self.event(&mut *reader, &key, current)?;
            bytes += event_bytes(&event);
            if events.len() == limit || (bytes > MODULE_EVENT_BYTES && !events.is_empty()) {
                return Ok(Page { events: Arc::new(events), next: Some(key) });
            }
            events.insert(key, event);
        }
        Ok(Page { events: Arc::new(events), next: None })
    }

    /// All changes, in an environment without pages. It rejects the request at the first change
    /// that does not fit, so a fault in reading a later one is not part of the result.
    fn only_page(&self, entry: &EntryContext<'_, '_>) -> Result<Page, Stop> {
        check_count(self.keys.count())?;
        let mut reader = self.reader(entry)?;
        let mut events = BTreeMap::new();
        let mut bytes = 0;
        for (key, current) in self.keys.changes_from(&[]) {
            let event = self.event(&mut *reader, &key, current)?;
            bytes += event_bytes(&event);
            check_bytes(bytes)?;
            events.insert(key, event);
        }
        Ok(Page { events: Arc::new(events), next: None })
    }

    /// A reader of the state before the changes.
    fn reader(&self, entry: &EntryContext<'_, '_>) -> Result<Box<dyn StateReader>, Stop> {
        if entry.rules().reads_committed_state {
            return Ok(Box::new(entry.reader_of(entry.draft.context.view(), ReadMode::Metered)?));
        }
        let latest = entry.reader(ReadMode::Before(None))?;
        Ok(Box::new(MachineReader { revision: self.revision, ..latest }))
    }

    fn event(
        &self,
        reader: &mut dyn StateReader,
        key: &Bytes,
        current: Option<&KeyValue>,
    ) -> Result<TouchedKey, Stop> {
        let is_new = self.trusts_versions && current.is_some_and(|kv| kv.version == 1);
        let previous = if is_new {
            None
        } else {
            let read = reader.range(Read::key(key), MODULE_FUEL);
            read.map_err(|error| QueryError::Failed(error.into_failure()))?.0.pop()
        };
        Ok(TouchedKey { key: key.clone(), current: current.cloned(), previous })
    }
}

fn event_bytes(event: &TouchedKey) -> usize {
    let values = event.current.iter().chain(&event.previous).map(|kv| kv.value.len());
    event.key.len() + values.sum::<usize>()
}
