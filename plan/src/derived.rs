//! Finds the keys that modules derive from those of a plan, by a preview of their reactions.
//!
//! An undo leaves those keys to the modules. Their old values could be wrong now: a count would be restored and
//! then raised again, and an index would get entries for keys that are skipped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::after_prefix;
use proto::instar::v1::preview_reactions_request::Change;
use proto::instar::v1::{PreviewReactionsRequest, PreviewReactionsResponse};

use crate::cluster::{Cluster, PREVIEW, Refusal, if_served};
use crate::error::Error;
use crate::read::Span;

#[derive(Default)]
pub struct Reaction {
    /// The keys that the module would write.
    pub keys: BTreeSet<Bytes>,
    /// The prefixes under which all keys are the module's.
    prefixes: BTreeSet<Bytes>,
    /// Whether the module may also write keys that this reaction does not list.
    pub is_incomplete: bool,
}

impl Reaction {
    pub(crate) fn derives(&self, key: &Bytes) -> bool {
        self.keys.contains(key) || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Whether the server has an enabled module. `None` for etcd.
pub(crate) async fn has_modules(cluster: &impl Cluster) -> Result<Option<bool>, Error> {
    let response = if_served(cluster.call(PREVIEW, PreviewReactionsRequest::default()).await)?;
    Ok(response.map(|response: PreviewReactionsResponse| response.has_modules))
}

/// Adds the reactions to some changes. `spans` are the keys that the user has selected.
pub(crate) async fn preview(
    cluster: &impl Cluster,
    changes: Vec<Change>,
    spans: &[Span],
    reactions: &mut BTreeMap<String, Reaction>,
) -> Result<(), Error> {
    let response: PreviewReactionsResponse =
        match cluster.call(PREVIEW, PreviewReactionsRequest { changes }).await {
            // The check fails for the same reason, and names the key.
            Err(error) if error.is(Refusal::TooLarge) => return Ok(()),
            response => response?,
        };
    for module in response.modules {
        let reaction = reactions.entry(module.name).or_default();
        reaction.keys.extend(module.keys);
        // A user who selects nothing else means the module's own keys.
        let is_selected = |prefix: &Bytes| spans.iter().all(|span| is_under(span, prefix));
        reaction.prefixes.extend(module.prefixes.into_iter().filter(|it| !is_selected(it)));
        reaction.is_incomplete |= module.is_incomplete;
    }
    Ok(())
}

fn is_under((start, end): &Span, prefix: &[u8]) -> bool {
    start.starts_with(prefix) && (end.starts_with(prefix) || *end == after_prefix(prefix))
}
