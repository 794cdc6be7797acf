//! `--auto-join`: a member without usable data joins its cluster without an operator.

use super::{ConfigError, FlagValues, boolean, text};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoJoin {
    /// `--initial-cluster-token`. The leader admits only members that have its own, because an
    /// address in `--initial-cluster` may have passed to another cluster.
    pub token: String,
}

impl AutoJoin {
    pub(super) fn read(
        given: &FlagValues,
        has_discovery: bool,
    ) -> Result<Option<Self>, ConfigError> {
        if !boolean(given, "auto-join") {
            return Ok(None);
        }
        if has_discovery {
            return Err(ConfigError::AutoJoinWithDiscovery);
        }
        Ok(Some(Self { token: text(given, "initial-cluster-token") }))
    }
}
