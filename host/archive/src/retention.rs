//! Which objects of one cluster have expired.
//!
//! Invariant: without them, the archive still restores every point that it restored since the
//! cutoff, and its latest point however old that is.

use crate::catalog::{Catalog, ranges_of};
use crate::object::{Chain, Kind, Object};

impl Catalog {
    /// The objects that no point since `cutoff_ms` needs. `current` is the chain that the cluster
    /// continues. Bases come first, so that an interrupted deletion leaves none without its log.
    pub fn expired(&self, current: &Chain, cutoff_ms: u64) -> Vec<Object> {
        let can_restore =
            self.chains.get(current).is_some_and(|objects| !ranges_of(objects, &[]).is_empty());
        let mut expired = Vec::new();
        for (chain, objects) in
            self.chains.iter().filter(|(chain, _)| chain.cluster == current.cluster)
        {
            // An object that follows a retained one is retained, whatever its uploader's clock said.
            let retained = objects.iter().filter(|it| it.end.time_ms >= cutoff_ms);
            let first_retained = retained.map(|it| it.end.index).min().unwrap_or(u64::MAX);
            let old = Vec::from_iter(objects.iter().filter(|it| it.end.index < first_retained));
            if chain < current && can_restore && old.len() == objects.len() {
                expired.extend(old);
            } else if let Some(base) = old.iter().rfind(|it| it.kind == Kind::Base) {
                expired.extend(old.iter().filter(|it| it.end.index < base.end.index));
            }
        }
        expired.sort_by_key(|object| object.kind != Kind::Base);
        expired.into_iter().cloned().collect()
    }
}
