//! The keys that a step has changed. A delete can change any number, so they are kept compressed.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{KeyValue, Outcome};
use instar_storage::{KeySet, KeySetBuilder, Overlay, StorageError, Tables};
use prost::Message;

use super::kv_access::key_value;
use crate::events::event::REVISION_KEY_BYTES;
use crate::events::feed::KEYS;

#[derive(Default)]
pub struct Touched {
    keys: KeySet,
    /// The new state of those that are not deleted. The request bounds their size.
    put: BTreeMap<Bytes, KeyValue>,
}

impl Touched {
    /// The outcome's writes are in `overlay`.
    pub fn of(overlay: &Overlay, outcome: &Outcome) -> Result<Self, StorageError> {
        let Some(table) = overlay.base().table_named(KEYS) else { return Ok(Self::default()) };
        let (mut keys, mut put) = (KeySetBuilder::default(), BTreeMap::new());
        for row_key in outcome.events.keys_in(table) {
            let mut decoded = Ok(proto::mvccpb::KeyValue::default());
            overlay.get(table, &row_key, &mut |row| decoded = Message::decode(row))?;
            let kv = decoded.map_err(|error| StorageError::corrupt("the machine's keys", error))?;
            keys.insert(&kv.key);
            if row_key.len() > REVISION_KEY_BYTES {
                put.remove(&kv.key);
            } else {
                put.insert(kv.key.clone(), key_value(kv));
            }
        }
        Ok(Self { keys: keys.finish(), put })
    }

    pub fn filtered(mut self, keep: impl Fn(&[u8]) -> bool) -> Self {
        if !self.keys().all(|key| keep(&key)) {
            let mut kept = KeySetBuilder::default();
            self.keys().filter(|key| keep(key)).for_each(|key| kept.insert(&key));
            self.keys = kept.finish();
            self.put.retain(|key, _| keep(key));
        }
        self
    }

    pub fn count(&self) -> usize {
        self.keys.count()
    }

    /// The new state of a changed key, which is `None` if it was deleted.
    pub fn get(&self, key: &[u8]) -> Option<Option<&KeyValue>> {
        self.keys.contains(key).then(|| self.put.get(key))
    }

    /// In ascending order.
    pub fn keys(&self) -> impl Iterator<Item = Bytes> {
        self.keys.keys_from(&[])
    }

    /// The keys from `start` on in ascending order, each with its new state.
    pub fn changes_from(&self, start: &[u8]) -> impl Iterator<Item = (Bytes, Option<&KeyValue>)> {
        self.keys.keys_from(start).map(|key| {
            let current = self.put.get(&key);
            (key, current)
        })
    }
}
