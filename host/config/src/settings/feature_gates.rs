//! `--feature-gates`. Three gates have an effect. The others control behaviour that is always on in
//! Instar, or that is specific to etcd's storage.

use std::net::IpAddr;
use std::time::Duration;

use super::error::ConfigError;
use super::parse::{FlagValues, Notice, duration, text};
use super::url::Url;
use super::value::parse_bool;

/// Makes a member connect to its peers from its advertised address.
const SET_LOCAL_ADDRESS: &str = "SetMemberLocalAddr";

const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
const COMPACT_HASH_CHECK: &str = "CompactHashCheck";
const EFFECTIVE_GATES: [&str; 3] = [SET_LOCAL_ADDRESS, INITIAL_CORRUPT_CHECK, COMPACT_HASH_CHECK];

const NO_EFFECT: &str = "only the gates SetMemberLocalAddr, InitialCorruptCheck and CompactHashCheck have an effect; the \
 others are always on or do not apply";

/// Which of etcd's corruption checks are on, and at what intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashChecksConfig {
    pub at_start: bool,
    pub periodic: Option<Duration>,
    pub after_compaction: Option<Duration>,
}

pub(super) fn hash_checks(given: &FlagValues) -> HashChecksConfig {
    let gates = text(given, "feature-gates");
    let interval = |flag| Some(duration(given, flag)).filter(|interval| !interval.is_zero());
    HashChecksConfig {
        at_start: is_on(&gates, INITIAL_CORRUPT_CHECK),
        periodic: interval("corrupt-check-time"),
        after_compaction: if is_on(&gates, COMPACT_HASH_CHECK) {
            interval("compact-hash-check-time")
        } else {
            None
        },
    }
}

/// The source address for peer connections: the first `advertised` IP address that is neither
/// loopback nor unspecified. With `None`, the operating system chooses.
///
/// # Errors
/// A combination of gates that etcd rejects.
pub(super) fn local_address(
    given: &FlagValues,
    advertised: &[Url],
    notices: &mut Vec<Notice>,
) -> Result<Option<IpAddr>, ConfigError> {
    let text = text(given, "feature-gates");
    if is_on(&text, "LeaseCheckpointPersist") && !is_on(&text, "LeaseCheckpoint") {
        return Err(ConfigError::LeaseCheckpointPersist);
    }
    if pairs(&text).any(|(name, _)| !EFFECTIVE_GATES.contains(&name)) {
        notices.push(Notice::WithoutEffect { flag: "feature-gates", reason: NO_EFFECT });
    }
    if !is_on(&text, SET_LOCAL_ADDRESS) {
        return Ok(None);
    }
    let addresses = advertised.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
    let address = addresses
        .map(|address| address.to_canonical())
        .find(|address| !address.is_loopback() && !address.is_unspecified());
    notices.push(Notice::LocalAddress { address });
    Ok(address)
}

/// Whether `--feature-gates` sets this gate by name.
pub(super) fn is_named(given: &FlagValues, gate: &str) -> bool {
    pairs(&text(given, "feature-gates")).any(|(name, _)| name == gate)
}

/// Whether an alpha gate (one that is off by default) is enabled, by name or by `AllAlpha`.
fn is_on(text: &str, gate: &str) -> bool {
    let last = |name: &str| pairs(text).filter(|(other, _)| *other == name).last();
    last(gate)
        .or_else(|| last("AllAlpha"))
        .is_some_and(|(_, value)| parse_bool(value) == Some(true))
}

/// Iterates over the names and values of an already validated flag.
fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.trim(), value.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{parse, url};

    /// The cases are those of etcd's `TestInferLocalAddr`, plus an IPv4-mapped IPv6 address.
    #[test]
    fn local_address_is_the_first_routable_peer_address() {
        let chosen = |gates: &str, advertised: &str| {
            let flag = format!("--feature-gates={gates}");
            let (given, _) = parse::arguments([flag.into()]).expect("the gates are good");
            let advertised = url::parse_list(advertised).expect("URLs");
            let address = local_address(&given, &advertised, &mut Vec::new());
            address.map(|address| address.map(|address| address.to_string()))
        };
        for (advertised, address) in [
            ("http://localhost:2380", None),
            ("https://0.0.0.0:2380,https://[::]:2380", None),
            ("https://127.0.0.1:2380,https://[::1]:2380", None),
            ("https://123-host-3.corp.internal:2380", None),
            (
                "https://123-host-3.corp.internal:2380,https://192.168.100.110:2380",
                Some("192.168.100.110"),
            ),
            ("https://[2001:db8::7334]:2380,https://192.168.100.110:2380", Some("192.168.100.110")),
            ("https://[2001:db8::7334]:2380,https://host:2380", Some("2001:db8::7334")),
            ("https://[::ffff:10.0.0.1]:2380", Some("10.0.0.1")),
        ] {
            let address = address.map(str::to_owned);
            assert_eq!(chosen("SetMemberLocalAddr=true", advertised), Ok(address), "{advertised}");
            assert_eq!(chosen("SetMemberLocalAddr=false", advertised), Ok(None), "{advertised}");
        }
        let rejected = chosen("LeaseCheckpointPersist=true", "http://localhost:2380");
        assert_eq!(rejected, Err(ConfigError::LeaseCheckpointPersist));
    }

    #[test]
    fn hash_checks_are_off_by_default() {
        let checks = |flags: &[&str]| {
            let (given, _) = parse::arguments(flags.iter().map(Into::into)).expect("good flags");
            let HashChecksConfig { at_start, periodic, after_compaction } = hash_checks(&given);
            (at_start, periodic.map(|it| it.as_secs()), after_compaction.map(|it| it.as_secs()))
        };
        assert_eq!(checks(&[]), (false, None, None));
        assert_eq!(
            checks(&["--corrupt-check-time=3s", "--compact-hash-check-time=5s"]),
            (false, Some(3), None)
        );
        assert_eq!(checks(&["--feature-gates=AllAlpha=true"]), (true, None, Some(60)));
    }

    #[test]
    fn gate_is_enabled_by_name_or_by_all_alpha() {
        let is_on = |text| is_on(text, SET_LOCAL_ADDRESS);
        assert!(is_on("SetMemberLocalAddr=true"));
        assert!(is_on("AllAlpha=1"));
        assert!(is_on("SetMemberLocalAddr=false, SetMemberLocalAddr = T"));
        assert!(!is_on("SetMemberLocalAddr=false,AllAlpha=true"));
        assert!(!is_on("AllBeta=true"));
        assert!(!is_on(""));
    }
}
