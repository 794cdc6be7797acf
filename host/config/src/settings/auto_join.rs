//! `--auto-join`: a member without usable data joins its cluster without an operator.

use std::time::Duration;

use super::{ConfigError, FlagValues, Url, boolean, parse_duration, path, text, urls};

const REPLACE_ONLY: &str = "auto-join-replace-only";
const REPLICA: &str = "auto-join-replica";
const DELAY: &str = "auto-join-new-address-delay";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoJoin {
    /// `--initial-cluster-token`. The leader admits only members that have its own, because an
    /// address in `--initial-cluster` may have passed to another cluster.
    pub token: String,
    /// This member does not ask to be added, and adds no other while it leads.
    pub only_replaces: bool,
    /// This member is added as a replica, and founds no cluster.
    pub is_replica: bool,
    /// How long a member must be absent before this one, as leader, replaces it from another address.
    /// `None` forbids that.
    pub new_address_delay: Option<Duration>,
    /// Whether every caller on this member's peer ports has a certificate from the operator's CA.
    pub verifies_peers: bool,
}

impl AutoJoin {
    pub(super) fn read(
        given: &FlagValues,
        has_discovery: bool,
    ) -> Result<Option<Self>, ConfigError> {
        let new_address_delay = delay_or_never(given, DELAY)?;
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
            new_address_delay,
            verifies_peers: path(given, "peer-trusted-ca-file").is_some()
                && urls(given, "listen-peer-urls").iter().all(Url::is_secure),
        }))
    }
}

/// Reads a flag whose value is a duration, or `never`.
pub(super) fn delay_or_never(
    given: &FlagValues,
    flag: &'static str,
) -> Result<Option<Duration>, ConfigError> {
    let text = text(given, flag);
    match parse_duration(&text).map(u64::try_from) {
        Ok(Ok(nanoseconds)) => Ok(Some(Duration::from_nanos(nanoseconds))),
        _ if text == "never" => Ok(None),
        _ => {
            let reason = "write a duration such as 5m, or never".to_owned();
            Err(ConfigError::Value { flag, text, reason })
        }
    }
}
