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
        self.assert_not_needed(&expired, current, cutoff_ms);
        expired.into_iter().cloned().collect()
    }

    /// A deletion cannot be undone, so the choice is checked in every build.
    fn assert_not_needed(&self, expired: &[&Object], current: &Chain, cutoff_ms: u64) {
        let of_current = self.chains.get(current).into_iter().flatten();
        let last_base = of_current.filter(|it| it.kind == Kind::Base).map(|it| it.end.index).max();
        for object in expired {
            assert_eq!(object.chain.cluster, current.cluster, "{object} is another cluster's");
            assert!(object.end.time_ms < cutoff_ms, "{object} is within the retention period");
            if object.chain == *current {
                let is_superseded = last_base.is_some_and(|base| object.end.index < base);
                assert!(is_superseded, "the latest point needs {object}");
            }
        }
    }
}
