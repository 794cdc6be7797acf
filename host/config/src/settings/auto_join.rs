//! `--auto-join`: a member without usable data joins its cluster without an operator.

use super::{ConfigError, FlagValues, boolean, text};

const REPLACE_ONLY: &str = "auto-join-replace-only";
const REPLICA: &str = "auto-join-replica";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoJoin {
    /// `--initial-cluster-token`. The leader admits only members that have its own, because an
    /// address in `--initial-cluster` may have passed to another cluster.
    pub token: String,
    /// This member does not ask to be added, and adds no other while it leads.
    pub only_replaces: bool,
    /// This member is added as a replica, and founds no cluster.
    pub is_replica: bool,
}

impl AutoJoin {
    pub(super) fn read(
        given: &FlagValues,
        has_discovery: bool,
    ) -> Result<Option<Self>, ConfigError> {
        if !boolean(given, "auto-join") {
            return match [REPLACE_ONLY, REPLICA].into_iter().find(|flag| boolean(given, flag)) {
                Some(flag) => Err(ConfigError::NeedsAutoJoin(flag)),
                None => Ok(None),
            };
        }
        if has_discovery {
            return Err(ConfigError::AutoJoinWithDiscovery);
        }
        Ok(Some(Self {
            token: text(given, "initial-cluster-token"),
            only_replaces: boolean(given, REPLACE_ONLY),
            is_replica: boolean(given, REPLICA),
        }))
    }
}
