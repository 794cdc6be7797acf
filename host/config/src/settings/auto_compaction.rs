//! The auto-compaction mode and retention, parsed as in etcd (server/embed/etcd.go).

use std::time::Duration;

use super::duration::parse_duration;
use super::error::ConfigError;

/// What automatic compaction retains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// The history of this period.
    Periodic(Duration),
    /// This many revisions.
    Revision(i64),
}

impl AutoCompaction {
    /// Returns `None` if auto-compaction is off. A number without a unit means hours or revisions.
    /// As in etcd, a duration in revision mode counts as its number of nanoseconds.
    pub(super) fn parse(mode: &str, retention: &str) -> Result<Option<Self>, ConfigError> {
        if retention.is_empty() {
            return Ok(None);
        }
        let invalid = || ConfigError::CompactionRetention(retention.to_owned());
        let of_revisions = mode == "revision";
        let unsigned = retention.strip_prefix('+').unwrap_or(retention);
        let is_number = !unsigned.is_empty() && unsigned.bytes().all(|byte| byte.is_ascii_digit());
        if is_number {
            let number: i64 = unsigned.parse().map_err(|_| invalid())?;
            if number == 0 {
                return Ok(None);
            }
            if of_revisions {
                return Ok(Some(Self::Revision(number)));
            }
            let seconds = number.saturating_mul(3600).min(i64::MAX / NANOS);
            return Ok(Some(Self::Periodic(Duration::from_secs(seconds.unsigned_abs()))));
        }
        let nanos = parse_duration(retention).map_err(|_| invalid())?;
        Ok(match nanos {
            ..0 => return Err(invalid()),
            0 => None,
            nanos if of_revisions => Some(Self::Revision(nanos)),
            nanos => Some(Self::Periodic(Duration::from_nanos(nanos.unsigned_abs()))),
        })
    }
}

const NANOS: i64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_parses_as_in_etcd() {
        let periodic = |seconds| Ok(Some(AutoCompaction::Periodic(Duration::from_secs(seconds))));
        let cases = [
            ("periodic", "", Ok(None)),
            ("periodic", "0", Ok(None)),
            ("periodic", "0s", Ok(None)),
            ("revision", "0", Ok(None)),
            ("periodic", "5", periodic(5 * 3600)),
            ("periodic", "5m", periodic(300)),
            ("periodic", "1h30m", periodic(5400)),
            ("periodic", "1.5h", periodic(5400)),
            ("periodic", "3000ms", periodic(3)),
            ("revision", "1000", Ok(Some(AutoCompaction::Revision(1000)))),
            ("revision", "1us", Ok(Some(AutoCompaction::Revision(1000)))),
        ];
        for (mode, text, expected) in cases {
            assert_eq!(AutoCompaction::parse(mode, text), expected, "{mode} {text}");
        }
        for text in ["x", "-1", "-5m", "5 m", "1h30", ".s", "1.2.3s", "99999999999999h", "5w"] {
            let expected = Err(ConfigError::CompactionRetention(text.to_owned()));
            assert_eq!(AutoCompaction::parse("periodic", text), expected, "{text}");
        }
    }
}
