//! Finds the keys that modules derive from those of an undo, by a preview of their reactions.
//!
//! The undo leaves those keys to the modules. Their old values could be wrong now: a count would be restored and
//! then raised again, and an index would get entries for keys that are skipped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use instar_config::limits::MODULE_PREVIEW_CHANGES;
use proto::after_prefix;
use proto::instar::v1 as pb;

use super::change::{Change, Changes};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::past_events::Span;
use crate::failure::{Cause, Failure};

/// The modules that are granted keys of the undo, by name.
#[derive(Default)]
pub struct Derived(pub BTreeMap<String, Reaction>);

#[derive(Default)]
pub struct Reaction {
    /// The keys that the module would write.
    pub keys: BTreeSet<Bytes>,
    /// The prefixes under which all keys are the module's.
    prefixes: BTreeSet<Bytes>,
    /// Whether it may write others.
    pub is_incomplete: bool,
}

/// Whether the server has an enabled module, and can preview its reactions. etcd lacks the method.
pub async fn has_modules(client: &Client) -> Result<bool, Failure> {
    match rpc!(client, Read, module.preview(pb::PreviewReactionsRequest::default())) {
        Ok(response) => Ok(response.has_modules),
        Err(failure) if failure.is_unimplemented() => Ok(false),
        Err(failure) => Err(failure),
    }
}

impl Derived {
    /// Reads `changes` to their end. `spans` are the keys that the user has selected.
    pub async fn of(
        client: &Client,
        changes: &mut Changes,
        spans: &[Span],
    ) -> Result<Self, Failure> {
        let mut derived = Self::default();
        while let Some(batch) = changes.batch(MODULE_PREVIEW_CHANGES)? {
            let change = |Change { key, value, lease, .. }| pb::preview_reactions_request::Change {
                key,
                value,
                lease,
            };
            let request =
                pb::PreviewReactionsRequest { changes: batch.into_iter().map(change).collect() };
            let modules = match rpc!(client, Read, module.preview(request)) {
                Ok(response) => response.modules,
                // Writing it fails for the same reason, and reports the key.
                Err(failure) if failure.cause == Cause::TooLarge => continue,
                Err(failure) => return Err(failure),
            };
            for module in modules {
                let reaction = derived.0.entry(module.name).or_default();
                reaction.keys.extend(module.keys);
                // A user who selects nothing else means the module's own keys.
                let is_selected = |prefix: &Bytes| spans.iter().all(|span| is_under(span, prefix));
                reaction.prefixes.extend(module.prefixes.into_iter().filter(|it| !is_selected(it)));
                reaction.is_incomplete |= module.is_incomplete;
            }
        }
        Ok(derived)
    }

    /// The module that derives a key.
    pub fn module_of(&self, key: &Bytes) -> Option<&str> {
        let derives = |it: &Reaction| {
            it.keys.contains(key) || it.prefixes.iter().any(|prefix| key.starts_with(prefix))
        };
        self.0.iter().find(|(_, it)| derives(it)).map(|(name, _)| name.as_str())
    }
}

fn is_under((start, end): &Span, prefix: &[u8]) -> bool {
    start.starts_with(prefix) && (end.starts_with(prefix) || *end == after_prefix(prefix))
}
