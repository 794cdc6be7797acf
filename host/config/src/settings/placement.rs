//! `--zone` and `--leader-priority`.

use super::error::ConfigError;
use super::parse::{FlagValues, Notice, text};
use crate::limits;

/// Where a member runs, and how much it should lead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// Empty if it is not set.
    pub zone: String,
    pub leader_priority: u32,
}

impl Placement {
    pub(super) fn read(given: &FlagValues, notices: &mut Vec<Notice>) -> Result<Self, ConfigError> {
        let (zone, priorities) = (text(given, "zone"), text(given, "leader-priority"));
        if zone.is_empty() && priorities.contains('=') {
            let reason = "it names zones, but this member has no --zone";
            notices.push(Notice::WithoutEffect { flag: "leader-priority", reason });
        }
        Self::parse(zone, &priorities)
    }

    fn parse(zone: String, priorities: &str) -> Result<Self, ConfigError> {
        if !is_zone(&zone) {
            return Err(ConfigError::Zone(zone));
        }
        let invalid = || ConfigError::LeaderPriority(priorities.to_owned());
        if !priorities.contains('=') {
            let number = if priorities.is_empty() { "0" } else { priorities };
            return Ok(Self { zone, leader_priority: number.parse().map_err(|_| invalid())? });
        }
        let mut leader_priority = 0;
        for pair in priorities.split(',') {
            let (name, number) = pair.split_once('=').ok_or_else(invalid)?;
            if name.is_empty() || !is_zone(name) {
                return Err(invalid());
            }
            let number = number.parse().map_err(|_| invalid())?;
            if name == zone {
                leader_priority = number;
            }
        }
        Ok(Self { zone, leader_priority })
    }
}

fn is_zone(name: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_./".contains(it);
    name.len() <= limits::ZONE_BYTES && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn priority(zone: &str, text: &str) -> Result<u32, ConfigError> {
        Placement::parse(zone.to_owned(), text).map(|it| it.leader_priority)
    }

    #[test]
    fn priority_is_a_number_or_that_of_the_own_zone() {
        assert_eq!(priority("", ""), Ok(0));
        assert_eq!(priority("", "7"), Ok(7));
        for (zone, expected) in [("eu-1a", 2), ("eu-1b", 1), ("eu-1c", 0), ("", 0)] {
            assert_eq!(priority(zone, "eu-1a=2,eu-1b=1"), Ok(expected), "{zone}");
        }
    }

    #[test]
    fn invalid_zones_and_priorities_are_rejected() {
        for text in ["-1", "high", "4294967296", "a=", "=1", "a=1,2", "a=1,b=x", "a b=1"] {
            assert_eq!(priority("a", text), Err(ConfigError::LeaderPriority(text.to_owned())));
        }
        for zone in ["a b", "a,b", "a=b", "a\n", &"a".repeat(64)] {
            assert_eq!(priority(zone, ""), Err(ConfigError::Zone(zone.to_owned())));
        }
    }
}
